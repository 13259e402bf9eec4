package main

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// shipWritableCopy creates shop-web with the mount ./src:/src, as version acb620b3 did.
func (h *composeHome) shipWritableCopy() {
	_, c, _ := h.app()
	ctx := h.t.Context()
	must(h.t, c.WithStore(ctx, func(s *store.Store) error {
		p := tasks.NewPacker(c, s)
		img := imagetest.Must(p.PullImage(ctx, "app:1", image.PullMissing))
		img = imagetest.Must(p.AddFiles(ctx, img, []image.File{{Source: "src", Target: "/.compose/1"}}))
		cfg, _, err := img.RunConfig()
		must(h.t, err)
		cfg.VCPU, cfg.MemoryBytes, cfg.DiskBytes = 1, 1<<30, 5<<30
		cfg.Project, cfg.Mounts = "shop", []storerun.Mount{{Kind: storerun.MountCopy, Path: "/src", Source: "/.compose/1"}}
		r := ship.Request{Pack: imagetest.Must(p.PutImage(ctx, "shop-web", img, cfg))}
		r.Replicas, r.Env.Set = 1, map[string]string{appinfo.ProjectVariable: "shop", appinfo.ServiceVariable: "web", "FORM_KEEP_DISK": "1"}
		_, err = ship.Run(ctx, c, r)
		return err
	}))
}

// describeCarry returns what the pack of shop-web carries over, and the name of its disk.
func (h *composeHome) describeCarry() (carry, disk string) {
	_, c, _ := h.app()
	web := h.service("web")
	must(h.t, c.WithStore(h.t.Context(), func(s *store.Store) error {
		carry = fmt.Sprint(imagetest.Must(c.ReadPackRoot(h.t.Context(), s, web.Pack)).Run.Data.Seeds[0].Carry)
		return nil
	}))
	return carry, appspec.Incarnation(&web, web.Pack)
}

func TestUpCarriesDataOverUntilItIsInVolumes(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "src/same", "1")
	writeProjectFile(t, "src/edited", "1")
	h.shipWritableCopy()
	old := h.service("web")
	first := appspec.Incarnation(&old, old.Pack)
	expect := func(wantCarry string) {
		t.Helper()
		if carry, disk := h.describeCarry(); carry != wantCarry || disk != first {
			t.Errorf("the pack carries %s over, and the disk is %s, was %s; want %s and the same disk", carry, disk, first, wantCarry)
		}
	}
	failed := crdt.Claim{Phase: crdt.ClaimFailed, Reason: "entrypoint exited with code 3", StartedAt: 1}

	writeProjectFile(t, "src/edited", "2")
	h.setServices("web: {image: app:1, restart: 'no', volumes: [./src:/src]}")
	h.states.Store("shop-web", failed)
	h.expect("up -d", api.ExitFailed, "web updated")
	expect("[{/.compose/1 [edited] true}]")

	// No replica has been ready, so the data may still be on the disk only.
	h.setServices("web: {image: app:2, restart: 'no', volumes: [./src:/src]}")
	h.expect("up -d", api.ExitFailed, "web updated")
	expect("[{/.compose/1 [] false}]")

	h.states.Delete("shop-web")
	h.expect("up -d", 0, "web unchanged")
	writeProjectFile(t, "src/edited", "3")
	h.expect("up -d", 0, "web updated")
	expect("[]")
}

// The first release after the upgrade lacks the mount, and is undone. The next one has it again.
func TestUpCarriesDataOverAfterAnUndoneRelease(t *testing.T) {
	h := newComposeHome(t)
	var undone atomic.Bool
	claims := h.daemon.claims
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		list := claims(s)
		if previous, ok := s.Previous(); ok && undone.Load() {
			list[0].Pack, list[0].SpecGeneration = previous.Pack, previous.Generation
			list[0].Release = crdt.ReleaseState{Trial: s.Fallback.From, Undone: "it exits"}
		}
		return list
	}
	writeProjectFile(t, "src/a", "1")
	h.shipWritableCopy()
	old := h.service("web")
	h.setServices("web: {image: app:2}")
	h.expect("up -d", 0, "web updated")
	undone.Store(true)
	h.setServices("web: {image: app:1, volumes: [./src:/src]}")
	p := h.planUp(deploy.UpRequest{})
	undone.Store(false)
	imagetest.Must(p.Apply(t.Context()))
	if carry, disk := h.describeCarry(); carry != "[{/.compose/1 [] true}]" || disk != appspec.Incarnation(&old, old.Pack) {
		t.Errorf("the pack carries %s over, from the disk %s; want the disk %s", carry, disk, old.Disk)
	}
}

func TestDryRunRefusesWhatUpRefuses(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "plain/Dockerfile", "FROM scratch\nCMD [\"/app\"]\n")
	writeProjectFile(t, "broken/Dockerfile", "FROM app:1\nRUNN x\n")
	for service, want := range map[string]string{
		"{build: plain, x-formation: {public: true}}": "no port to make public",
		"{build: broken}":                         "RUNN",
		"{build: {context: plain, target: none}}": "none",
		"{image: App:1:2}":                        "not an image name",
		"{image: app:1, environment: {A: " + strings.Repeat("x", 130<<10) + "}}": "more than 128 KiB",
	} {
		h.setServices("web: " + service)
		for _, flag := range []string{"--dry-run", "-d"} {
			if code, _, said := h.form("up", flag); code != api.ExitUsage || !strings.Contains(said, "compose.yaml:5: error") || !strings.Contains(said, want) {
				t.Errorf("form up %s for %.60s: exit %d; want 2 and %q in:\n%s", flag, service, code, want, said)
			}
		}
	}
}
