package packer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// newReleasedPacker returns a Packer with an empty store, and the two bases in its release.
func newReleasedPacker(t *testing.T) (p *Packer, ordinary, confidential cid.Cid) {
	p = newPacker(t, nil)
	b := *imagetest.Must(p.Store.Base(t.Context(), imagetest.Must(p.Store.Resolve(formfile.DefaultFrom))))
	b.Name = formfile.DefaultFrom
	ordinary, confidential = imagetest.Must(p.Store.PutBase(t.Context(), b, imagetest.Must(p.Key()))), addConfidentialBase(t, p)
	p.Release = &download.Release{Places: []string{t.TempDir()}, CacheDir: t.TempDir(), Sums: map[string]string{}}
	for name, id := range map[string]cid.Cid{"base-debian12-amd64.car": ordinary, "base-debian12-confidential-amd64.car": confidential} {
		var car bytes.Buffer
		must(t, p.Store.Export(t.Context(), id, &car))
		must(t, os.WriteFile(filepath.Join(p.Release.Places[0], name), car.Bytes(), 0o600))
		p.Release.Sums[name] = fmt.Sprintf("%x", sha256.Sum256(car.Bytes()))
	}
	p.Store = imagetest.Must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { must(t, p.Store.Close()) })
	return p, ordinary, confidential
}

func TestTheReleaseSuppliesBasesThatTheSwarmLacks(t *testing.T) {
	p, ordinary, confidential := newReleasedPacker(t)
	if _, err := p.EnsureBase(t.Context(), "debian:13"); !hasExitCode(err, api.ExitNotFound) {
		t.Errorf("another name: %v", err)
	}
	if id, err := p.EnsureBase(t.Context(), formfile.DefaultFrom); err != nil || id != ordinary || imagetest.Must(p.Store.Resolve(formfile.DefaultFrom)) != id {
		t.Fatalf("got %s, want %s: %v", id, ordinary, err)
	}

	// The sibling in this release has other files, so it fits only the pack of an image.
	root := &rootnode.Root{Name: "web", Base: ordinary}
	if _, err := p.findConfidentialBase(t.Context(), root); !hasExitCode(err, api.ExitNotFound) {
		t.Errorf("a sibling that does not fit: %v", err)
	}
	if _, err := p.Store.Resolve(formfile.DefaultFrom + ConfidentialSuffix); err == nil {
		t.Error("the sibling that does not fit got the name")
	}
	root.Run.Image = "web:1"
	if id, err := p.findConfidentialBase(t.Context(), root); err != nil || id != confidential {
		t.Errorf("got %s, want %s: %v", id, confidential, err)
	}
}

func TestTheSwarmsBaseComesBeforeTheReleasedOne(t *testing.T) {
	released, _, _ := newReleasedPacker(t)
	published := addConfidentialBase(t, released) // any other base that the store has
	released.Swarm = completeSwarm{fakeSwarm{{Name: formfile.DefaultFrom, CID: published.String(), Trusted: true}}}
	if id, err := released.EnsureBase(t.Context(), formfile.DefaultFrom); err != nil || id != published {
		t.Errorf("got %s, want %s: %v", id, published, err)
	}
}

// completeSwarm publishes bases that the store has already.
type completeSwarm struct{ fakeSwarm }

func (completeSwarm) FetchPack(context.Context, cid.Cid) error { return nil }

func TestADamagedOrRemovedReleaseIsNamed(t *testing.T) {
	p, _, _ := newReleasedPacker(t)
	file := filepath.Join(p.Release.Places[0], "base-debian12-amd64.car")
	must(t, os.Truncate(file, 100))
	if _, err := p.EnsureBase(t.Context(), formfile.DefaultFrom); !hasExitCode(err, api.ExitFailed) || !strings.Contains(err.Error(), "SHA-256") {
		t.Errorf("damaged: %v", err)
	}
	must(t, os.Remove(file))
	if _, err := p.EnsureBase(t.Context(), formfile.DefaultFrom); !hasExitCode(err, api.ExitNotFound) || !strings.Contains(err.Error(), filepath.Dir(file)) {
		t.Errorf("removed: %v", err)
	}
}
