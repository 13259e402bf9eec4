package packer

import (
	"context"
	"crypto/ed25519"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// fakeSwarm publishes bases, but has none of their blocks.
type fakeSwarm []api.Base

func (s fakeSwarm) Bases(context.Context) ([]api.Base, error) { return s, nil }
func (fakeSwarm) FetchPack(context.Context, cid.Cid) error    { return store.ErrNoPeer }

func (fakeSwarm) OwnBases(context.Context, string) ([]cid.Cid, error) { return nil, nil }

func (fakeSwarm) Explain(err error) (string, []advice.Text, int) {
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		return e.Text, e.Hints, e.Code
	}
	return err.Error(), nil, api.ExitFailed
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func hasExitCode(err error, code int) bool {
	e, ok := errors.AsType[*usererr.Error](err)
	return ok && e.Code == code
}

// newPacker returns a Packer that has the default base, and a registry with the given images.
func newPacker(t *testing.T, bases fakeSwarm, images ...string) *Packer {
	t.Helper()
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("needs squashfs-tools")
	}
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	for _, name := range images {
		layer := imagetest.Must(imagetest.Layer(imagetest.Program("start", name)))
		imagetest.Must(registry.Push("library/"+name, imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/start"}}, layer))))
	}
	s := imagetest.Must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { must(t, s.Close()) })
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	entry := func(kind string) rootnode.Entry {
		file := filepath.Join(t.TempDir(), kind)
		must(t, os.WriteFile(file, []byte(kind), 0o600))
		return imagetest.Must(s.AddImage(t.Context(), file, kind, "squashfs"))
	}
	id := imagetest.Must(s.PutBase(t.Context(), rootnode.Base{Name: "test:1", Kernel: entry("kernel"), Rootfs: entry("rootfs")}, key))
	must(t, s.SetName(formfile.DefaultFrom, id, nil))
	return &Packer{Store: s, CacheDir: t.TempDir(), Key: func() (ed25519.PrivateKey, error) { return key, nil }, Swarm: bases, Mirrors: "*=" + registry.Host}
}

// recordText returns a context, and a function that returns the texts of its events so far.
func recordText(t *testing.T) (context.Context, func() string) {
	var mu sync.Mutex
	var text string
	ctx := progress.WithObserver(t.Context(), func(e progress.Event) {
		mu.Lock()
		defer mu.Unlock()
		text += e.Text + "\n"
	})
	return ctx, func() string {
		mu.Lock()
		defer mu.Unlock()
		return text
	}
}

func TestFromIsABaseOnlyByATrustedPublisher(t *testing.T) {
	t.Parallel()
	isImage := map[string]bool{"debian:12": false, "mongo:7": false, "ours:1": false, "node:22": true, "traefik:3": true, "rare:1": true}
	bases := fakeSwarm{{Name: "ours:1", Trusted: true}, {Name: "node:22", Trusted: true}, {Name: "traefik:3"}}
	p := newPacker(t, bases, slices.Collect(maps.Keys(isImage))...)
	must(t, p.Store.SetName("mongo:7", imagetest.Must(p.Store.Resolve(formfile.DefaultFrom)), nil))
	ctx, talk := recordText(t)
	dir := t.TempDir()
	for from, isImage := range isImage {
		must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME a\nFROM "+from), 0o600))
		in := imagetest.Must(readContext(Request{Source: dir}))
		want := from
		if isImage {
			want = formfile.DefaultFrom
		}
		if base, err := p.resolveFrom(ctx, &in); err != nil || base != want || (in.file.Image != "") != isImage {
			t.Errorf("FROM %s: base %q, %+v, %v", from, base, in.file, err)
		}
	}
	if !strings.Contains(talk(), "FROM traefik:3 is treated as an image") {
		t.Errorf("no warning about the untrusted base:\n%s", talk())
	}
}

func TestConcurrentBuildsKeepTheirPacksAndEventsApart(t *testing.T) {
	t.Parallel()
	p := newPacker(t, nil, "one:1", "two:1")
	var ids [4]cid.Cid
	var all sync.WaitGroup
	for n := range ids {
		all.Go(func() {
			mine, other := []string{"one", "two"}[n%2], []string{"two", "one"}[n%2]
			ctx, talk := recordText(t)
			var err error
			ids[n], err = p.Build(ctx, Request{Source: mine + ":1"})
			if err != nil || !strings.Contains(talk(), "pulling "+mine+":1") || strings.Contains(talk(), other+":1") {
				t.Errorf("%s: %v, with the events:\n%s", mine, err, talk())
			}
		})
	}
	all.Wait()
	if ids[0] != ids[2] || ids[1] != ids[3] || ids[0] == ids[1] {
		t.Errorf("want one pack for each image: %v", ids)
	}
}

func TestRequestWithoutItsInputIsRefused(t *testing.T) {
	t.Parallel()
	if _, err := newPacker(t, nil).Build(t.Context(), Request{Source: "-"}); !hasExitCode(err, api.ExitUsage) {
		t.Errorf("an image from a nil Stdin: %v", err)
	}
}
