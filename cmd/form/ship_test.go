package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// form waits while a node that should have the pack lacks it, and then reports the last reply.
func TestServeUntilStored(t *testing.T) {
	other := "bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"
	for _, tc := range []struct {
		name    string
		word    string
		wanted  int
		holds   bool // the only node has the pack
		pack    string
		stays   bool // form waits until the limit
		says    string
		warning bool
	}{
		{"held", api.StatusSuccess, 1, true, somePack, false, "1 peer holds the pack: nothing here is needed", false},
		{"held by all who have claimed so far", api.StatusPending, 1, true, somePack, true, "1 peer holds the pack", false},
		{"held by more", api.StatusFailure, 1, true, somePack, false, "1 peer holds the pack: nothing here is needed", false},
		{"nobody wants it", api.StatusSuccess, 0, false, somePack, false, "nothing to stay for", false},
		{"a failure with nobody left", api.StatusFailure, 0, false, somePack, false, "nothing to stay for", false},
		{"another ship came between", api.StatusPending, 0, false, other, false, "nothing to stay for", false},
		{"nobody has claimed it yet", api.StatusPending, 0, false, somePack, true, "no peer has taken a replica yet", true},
		{"too few", api.StatusPending, 3, true, somePack, true, "1 peer holds the pack, and 3 should", true},
		{"it fails", api.StatusFailure, 2, true, somePack, false, "1 peer holds the pack, and 2 should", true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := newHome(t)
			h.daemon.word, h.daemon.wanted = tc.word, tc.wanted
			inst := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
			if tc.pack != somePack {
				a, c, _ := h.app()
				must(t, a.signChange(context.Background(), c, api.Instance{ID: inst, Owner: stmt.KeyOf(h.owner)}, func(s *crdt.Spec) { s.Pack = tc.pack }))
			}
			if tc.holds {
				n := crdt.Node{Holds: []string{somePack}}
				must(t, h.daemon.SetNode(context.Background(), n))
			}
			a, c, talk := h.app()
			limit := time.Minute
			if tc.stays {
				limit = 50 * time.Millisecond
			}
			begun := time.Now()
			err := a.serveUntilStored(context.Background(), c, cid.MustParse(somePack), inst, nil, limit)
			if took := time.Since(begun); err != nil || took > 20*time.Second || tc.stays && took < limit {
				t.Errorf("after %s: %v", took, err)
			}
			if got := talk.String(); !strings.Contains(got, tc.says) || strings.Contains(got, "warning") != tc.warning {
				t.Errorf("says %q", got)
			}
		})
	}
}

// A request that times out must not count as a reply with no holders.
func TestServeUntilStoredKeepsTheLastReply(t *testing.T) {
	h := newHome(t)
	h.daemon.wanted = 3
	inst := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	end := make(chan struct{})
	defer close(end)
	var asked atomic.Int32
	h.daemon.onWanted = func() {
		if asked.Add(1) > 1 {
			<-end // the second reply never comes
		}
	}
	a, c, talk := h.app()
	must(t, a.serveUntilStored(context.Background(), c, cid.MustParse(somePack), inst, nil, 3*pollInterval/2))
	if want := fmt.Sprintf("%s the pack, and 3 should", peersHoldText(0)); !strings.Contains(talk.String(), want) {
		t.Errorf("says %q, want %q", talk, want)
	}
}

// While ship --wait waits for the replicas, other form processes can use the store.
func TestShipClosesTheStoreBeforeWaiting(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.word = api.StatusSuccess // with no claims, so nothing to serve and not ready
	dir := kit.DefaultDir("", os.Getenv).Store()
	id := putPack(t, dir, h.owner)
	talk := &wordListener{word: "there is nothing to stay for", heard: make(chan struct{})}
	a := &app{p: cli.NewPrinter(io.Discard, talk), stdin: strings.NewReader(""), stdout: io.Discard, stderr: talk, getenv: os.Getenv, parsed: true}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- a.runShip(ctx, id.String(), shipOptions{wait: waitReady, hold: time.Minute, given: func(string) bool { return false }})
	}()
	select {
	case <-talk.heard:
	case err := <-done:
		t.Fatalf("%v: %s", err, talk.b.String())
	}
	s, err := store.Open(store.Config{Dir: dir})
	must(t, err)
	must(t, s.Close())
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("it had not waited any more: %v", err)
	}
	if n := len(h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))); n != 1 {
		t.Errorf("%d instances", n)
	}
}

// putPack puts a small pack into a store.
func putPack(t *testing.T, dir string, key ed25519.PrivateKey) cid.Cid {
	t.Helper()
	s, err := store.Open(store.Config{Dir: dir})
	must(t, err)
	defer s.Close()
	image := func(kind, format string) store.Entry {
		path := filepath.Join(t.TempDir(), kind)
		must(t, os.WriteFile(path, bytes.Repeat([]byte(kind), 1000), 0o600))
		e, err := s.AddImage(context.Background(), path, kind, format)
		must(t, err)
		return e
	}
	base, err := s.PutBase(context.Background(), store.Base{
		Name: "test:1", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"),
		Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, key)
	must(t, err)
	id, err := s.PutPack(context.Background(), store.Root{
		Name: "web", Base: base, Layers: []store.Entry{image("layer", "squashfs")},
		Run: store.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}},
	}, key)
	must(t, err)
	return id
}
