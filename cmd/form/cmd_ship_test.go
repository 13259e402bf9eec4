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
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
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
		{"held", api.StatusSuccess, 1, true, somePack, false, "1 peer has the pack; the swarm no longer needs the copy that form has", false},
		{"enough nodes have the pack, but the instance is pending", api.StatusPending, 1, true, somePack, true, "1 peer has the pack", false},
		{"enough nodes have the pack, and the instance has failed", api.StatusFailure, 1, true, somePack, false, "1 peer has the pack; the swarm no longer needs the copy that form has", false},
		{"no node needs the pack", api.StatusSuccess, 0, false, somePack, false, "nothing to wait for", false},
		{"the instance has failed, and no node needs the pack", api.StatusFailure, 0, false, somePack, false, "nothing to wait for", false},
		{"another ship replaced the pack", api.StatusPending, 0, false, other, false, "nothing to wait for", false},
		{"no node has claimed a replica yet", api.StatusPending, 0, false, somePack, true, "no node has claimed a replica yet", true},
		{"too few", api.StatusPending, 3, true, somePack, true, "1 peer has the pack, but the target is 3", true},
		{"it fails", api.StatusFailure, 2, true, somePack, false, "1 peer has the pack, but the target is 2", true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := newHome(t)
			h.daemon.word, h.daemon.wanted = tc.word, tc.wanted
			inst := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
			if tc.pack != somePack {
				_, c, _ := h.app()
				must(t, edit.Spec(context.Background(), c, api.Instance{ID: inst, Owner: stmt.KeyOf(h.owner)}, func(s *appspec.Spec) { s.Pack = tc.pack }))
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
			err := await.ServeUntilStored(a.observed(t.Context()), c, cid.MustParse(somePack), inst, nil, limit)
			if took := time.Since(begun); err != nil || took > 20*time.Second || tc.stays && took < limit {
				t.Errorf("after %s: %v", took, err)
			}
			if got := talk.String(); !strings.Contains(got, tc.says) || strings.Contains(got, "warning") != tc.warning {
				t.Errorf("says %q", got)
			}
		})
	}
}

func TestATimeoutNamesTheStepThatItEnds(t *testing.T) {
	a := &app{}
	ctx, cancel := a.withTimeout(t.Context(), time.Hour)
	progress.Start(ctx, "", "building").Done()
	step := progress.Start(ctx, "", "waiting")
	step.Title("1 peer has the pack")
	cancel()
	step.Done()
	if text, _, _ := a.explainError(context.DeadlineExceeded); text != "timed out (1 peer has the pack)" {
		t.Errorf("the error is %q", text)
	}
}

// A leased instance runs one replica, so form does not wait for claims on the other slots.
func TestServeUntilStoredAwaitsOneLeasedReplica(t *testing.T) {
	h := newHome(t)
	h.daemon.wanted = 1
	inst := h.addInstance(appspec.Spec{Name: "web", Replicas: 3, Voters: []stmt.Key{stmt.KeyOf(testKey(2))}, Partition: appspec.PartitionFence})
	h.addClaim(testKey(2), inst, 0, crdt.ClaimFetching)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Holds: []string{somePack}}))
	_, c, _ := h.app()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	must(t, await.ServeUntilStored(ctx, c, cid.MustParse(somePack), inst, nil, time.Hour))
}

// A request that times out must not count as a reply with no holders.
func TestServeUntilStoredKeepsTheLastReply(t *testing.T) {
	h := newHome(t)
	h.daemon.wanted = 3
	inst := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	end := make(chan struct{})
	defer close(end)
	var asked atomic.Int32
	h.daemon.onWanted = func() {
		if asked.Add(1) > 1 {
			<-end // the second reply never comes
		}
	}
	a, c, talk := h.app()
	must(t, await.ServeUntilStored(a.observed(t.Context()), c, cid.MustParse(somePack), inst, nil, 750*time.Millisecond))
	if want := "0 peers have the pack, but the target is 3"; !strings.Contains(talk.String(), want) {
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
	talk := &wordListener{word: "there is nothing to wait for", heard: make(chan struct{})}
	a := &app{p: cli.NewPrinter(io.Discard, talk), stdin: strings.NewReader(""), stdout: io.Discard, stderr: talk, getenv: os.Getenv, parsed: true}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- a.runShip(a.observed(ctx), id.String(), packer.Request{}, ship.Request{}, waitReady)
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
		t.Errorf("ship returned %v, want it to be still waiting when cancelled", err)
	}
	if n := len(h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))); n != 1 {
		t.Errorf("%d instances", n)
	}
}

func putPack(t *testing.T, dir string, key ed25519.PrivateKey) cid.Cid {
	t.Helper()
	s, err := store.Open(store.Config{Dir: dir})
	must(t, err)
	defer s.Close()
	image := func(kind, format string) rootnode.Entry {
		path := filepath.Join(t.TempDir(), kind)
		must(t, os.WriteFile(path, bytes.Repeat([]byte(kind), 1000), 0o600))
		e, err := s.AddImage(context.Background(), path, kind, format)
		must(t, err)
		return e
	}
	base, err := s.PutBase(context.Background(), rootnode.Base{
		Name: "test:1", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"),
		Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, key)
	must(t, err)
	id, err := s.PutPack(context.Background(), rootnode.Root{
		Name: "web", Base: base, Layers: []rootnode.Entry{image("layer", "squashfs")},
		Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}},
	}, key)
	must(t, err)
	return id
}

// Every flag of ship is validated before a folder is read or built.
func TestShipFlagsAreValidatedFirst(t *testing.T) {
	h := newHome(t)
	var many []string
	for i := range 70 {
		many = append(many, "--env", fmt.Sprintf("K%d=1", i))
	}
	for _, flags := range [][]string{
		{"--name", "Not A Label"}, {"--name", strings.Repeat("x", 64)}, {"--name", "-x"},
		{"--env", "1X=1"}, {"--env", "A B=1"}, {"--env", "novalue"}, {"--env", "-"}, {"--env", "=1"}, {"--env", "A=a\x00b"},
		{"--env", "A=" + strings.Repeat("x", 5000)}, many,
		{"--env", "A=" + strings.Repeat("x", 3000), "--env", "B=" + strings.Repeat("x", 3000), "--env", "C=" + strings.Repeat("x", 3000)},
		{"--label", "Zone=a"}, {"--label", "zone"}, {"--label", "zone=" + strings.Repeat("x", 64)}, {"--label", "formd.x=1"},
		{"--region", strings.Repeat("x", 64)}, {"--replicas", "0"}, {"--replicas", "65"}, {"--hold", "-1s"}, {"--wait=soon"},
		{"--ssh-key", "nonsense"},
	} {
		args := append([]string{"ship", "/nonexistent/folder"}, flags...)
		if code, out, talk := h.form(args...); code != api.ExitUsage || out != "" || !strings.Contains(talk, "\nhint: ") {
			t.Errorf("%.60q: exit %d, %q, %.300q", flags, code, out, talk)
		}
	}
	if code, _, talk := h.form("ship", "/nonexistent/folder", "--env", "A=1", "--env", "B-", "--label", "zone-", "--name", "web"); code != api.ExitNotFound {
		t.Errorf("good flags: exit %d, %q", code, talk)
	}
}
