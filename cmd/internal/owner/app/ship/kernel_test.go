package ship_test

import (
	"crypto/ed25519"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

func TestShipKeepsOnlyAKernelThatTheOwnerHasChosen(t *testing.T) {
	stranger := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	for why, tt := range map[string]struct {
		signer               ed25519.PrivateKey // of the present base, which is debian:12 with the kernel 6.2
		image, name, version string             // of the next pack and its base
		keeps                bool
	}{
		"an older kernel":            {clienttest.OwnerKey, "", "debian:12", "6.1", true},
		"a newer kernel":             {clienttest.OwnerKey, "", "debian:12", "6.3", false},
		"an image on another Debian": {clienttest.OwnerKey, "app", "debian:13", "6.12", true},
		"an image on an equal base":  {clienttest.OwnerKey, "app", "debian:12", "6.2", true},
		"an image on a newer kernel": {clienttest.OwnerKey, "app", "debian:12", "6.3", false},
		"a stranger's kernel":        {stranger, "", "debian:12", "6.1", false},
	} {
		t.Run(why, func(t *testing.T) {
			t.Parallel()
			ctx, c := t.Context(), clienttest.NewNode(t).Dial()
			sample := clienttest.PutPack(t, c, "files")
			draft := func(name, version string, signer ed25519.PrivateKey) (r ship.Request) {
				must(t, c.WithStore(ctx, func(s *store.Store) error {
					root, err := s.Pack(ctx, sample)
					must(t, err)
					base, err := s.Base(ctx, root.Base)
					must(t, err)
					r.Draft.Root, base = new(*root), new(*base)
					base.Name, base.Packages, r.Draft.Root.Run.Image = name, []string{"linux-image-test " + version + " amd64"}, tt.image
					r.Draft.Root.Base, err = s.PutBase(ctx, *base, signer)
					return err
				}))
				return r
			}
			present := draft("debian:12", "6.2", tt.signer)
			shiptest.Apply(t, c, present)
			p := shiptest.Plan(t, c, draft(tt.name, tt.version, stranger))
			if keeps := p.Root.Base == present.Draft.Root.Base; keeps != tt.keeps {
				t.Errorf("the instance keeps its base: %t", keeps)
			}
		})
	}
}

func TestAnInstanceKeepsItsArchitectureOnceItMayHaveData(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), clienttest.NewNode(t).Dial()
	first := ship.Request{Pack: clienttest.PutPack(t, c, "files"), Replicate: storerun.Replication{Mode: "off"}}
	shipped, err := ship.Apply(ctx, c, shiptest.Plan(t, c, first))
	must(t, err)
	var other ship.Request
	must(t, c.WithStore(ctx, func(s *store.Store) error {
		root, err := s.Pack(ctx, first.Pack)
		must(t, err)
		base, err := s.Base(ctx, root.Base)
		must(t, err)
		other.Draft.Root, base = new(*root), new(*base)
		base.Arch = "arm64"
		other.Draft.Root.Base, err = s.PutBase(ctx, *base, clienttest.OwnerKey)
		return err
	}))
	shiptest.Plan(t, c, other) // no node has claimed it
	i, err := c.API().Instance(ctx, shipped.ID)
	must(t, err)
	must(t, lifecycle.Scale(ctx, c, i, 0))
	if _, err := ship.Run(ctx, c, other); err == nil || !strings.Contains(err.Error(), "runs on amd64, and the pack is for arm64") {
		t.Errorf("got %v", err)
	}
}
