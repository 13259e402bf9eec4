package reconcile

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/rootnode"
)

// identity is what a replica's clients remember.
type identity struct{ address, address6, hostKey string }

type movingSwarm struct {
	*owner
	machines []*machine
}

func newMovingSwarm(t *testing.T, replicas int) (movingSwarm, *library) {
	h, l := newHub(), newLibrary()
	var ms []*machine
	for n := range byte(3) {
		m := &machine{t: t, hub: h, lib: l, dir: t.TempDir(), n: n + 1, key: stmt.KeyOf(keyOf(n + 1)), shelf: newFakeStore(l), mesh: crowded(t)}
		m.start()
		t.Cleanup(m.kill)
		ms = append(ms, m)
	}
	return movingSwarm{ship(t, ms[0], l.add("web", rootnode.RunConfig{}), replicas), ms}, l
}

func (s movingSwarm) live() *machine {
	return s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m.stop != nil })]
}

// await returns a slot's identity and host, once its only live claim is ready at the current spec
// on another machine than not.
func (s movingSwarm) await(slot int, not *machine) (id identity, host *machine) {
	s.t.Helper()
	within(s.t, time.Minute, "the replica is ready", func() error {
		view := s.live().state.View()
		spec, _ := view.Instance(s.id)
		where, err := s.ready(s.live(), spec.Replicas)
		for _, c := range view.Claims(s.id) {
			if err == nil && c.Slot == slot && c.Node == where[slot] && c.SpecGeneration == spec.Generation && (not == nil || c.Node != not.key) {
				id.address, id.address6 = c.SlotAddresses()
				id.hostKey, host = c.SSHHostKey, s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m.key == c.Node })]
				return nil
			}
		}
		return fmt.Errorf("%+v: %v", view.Claims(s.id), err)
	})
	return id, host
}

func TestAddressAndHostKeyFollowAReplica(t *testing.T) {
	t.Parallel()
	s, l := newMovingSwarm(t, 1)
	want, host := s.await(0, nil)
	if want.address == "" || want.address6 == "" || want.hostKey == "" {
		t.Fatalf("the replica has %+v", want)
	}
	check := func(after string, not *machine) {
		t.Helper()
		var got identity
		if got, host = s.await(0, not); got != want {
			t.Fatalf("after %s the replica has %+v, want %+v", after, got, want)
		}
	}
	s.set(host, func(spec *appspec.Spec) { spec.Pack = l.add("web2", rootnode.RunConfig{}) })
	within(t, time.Minute, "the release has arrived", func() error {
		if spec, _ := s.live().state.View().Instance(s.id); spec.Pack != l.add("web2", rootnode.RunConfig{}) {
			return fmt.Errorf("the pack is %s", spec.Pack)
		}
		return nil
	})
	check("a release that started beside the old VM", nil)

	first := host
	must(t, first.rec.SetDraining(true))
	check("a drain", first)

	within(t, time.Minute, "the standby has the key", func() error {
		for _, m := range s.machines {
			if m.rec.hostKeys.seedOf(appspec.VMID(s.id, 0)).Public() != want.hostKey {
				return fmt.Errorf("machine %d lacks it", m.n)
			}
		}
		return nil
	})
	host.kill()
	check("a takeover", host)

	raws, err := s.a.Delete(s.id)
	must(t, err)
	s.submit(host, raws)
	within(t, time.Minute, "the keys are deleted", func() error {
		for _, m := range []*machine{first, host} {
			if left, err := os.ReadDir(m.rec.hostKeys.dir); err != nil || len(left) > 0 {
				return fmt.Errorf("machine %d has %v: %v", m.n, left, err)
			}
		}
		return nil
	})
}

// Slots have different identities. A slot without any claim keeps its address, and a drain passes its
// key on without a standby.
func TestSecondSlotKeepsItsIdentity(t *testing.T) {
	t.Parallel()
	s, _ := newMovingSwarm(t, 2)
	zero, zeroHost := s.await(0, nil)
	want, host := s.await(1, nil)
	if zero.address == want.address || zero.address6 == want.address6 || zero.hostKey == want.hostKey {
		t.Fatalf("the slots have %+v and %+v", zero, want)
	}
	ask := func(from, to *machine, slot int) hostKeyAnswer {
		a, err := from.rec.hostKeys.askNode(t.Context(), to.key, plan.Slot{Instance: s.id, Slot: slot})
		must(t, err)
		return a
	}
	for _, m := range s.machines {
		// A machine that lost a race for the slot may still have another key for it.
		if m != host && (!ask(m, host, 1).Refused || m.rec.hostKeys.seedOf(appspec.VMID(s.id, 1)).Public() == want.hostKey) {
			t.Errorf("machine %d gets the key of a slot that it does not hold", m.n)
		}
	}
	must(t, host.rec.SetDraining(true))
	got, next := s.await(1, host)
	if got != want {
		t.Fatalf("after a drain the replica has %+v, want %+v", got, want)
	}

	s.set(zeroHost, func(spec *appspec.Spec) { spec.Replicas = 1 })
	within(t, time.Minute, "every node has saved the address of the vacant slot", func() error {
		for _, m := range s.machines {
			if b, err := os.ReadFile(m.rec.path("homes.json")); !bytes.Contains(b, []byte(want.address)) {
				return fmt.Errorf("machine %d has %q: %v", m.n, b, err)
			}
		}
		return nil
	})
	next.kill()
	next.start()
	s.set(zeroHost, func(spec *appspec.Spec) { spec.Replicas = 2 })
	within(t, time.Minute, "two replicas", func() error { _, err := s.ready(s.live(), 2); return err })
	if got, _ := s.await(1, nil); got != want {
		t.Errorf("after scaling down and up the replica has %+v, want %+v", got, want)
	}
}

// A stored disk may have a key that its guest has generated. The node keeps that key for the next disk.
func TestHostKeyOfAStoredDiskIsKept(t *testing.T) {
	t.Parallel()
	m := newMachine(t, newHub(), newLibrary(), 1)
	o := ship(t, m, m.lib.add("web", rootnode.RunConfig{}), 1)
	o.waitReady(m, 1)
	id := appspec.VMID(o.id, 0)
	seed := m.rec.hostKeys.seedOf(id)
	for name, tt := range map[string]struct {
		file     []byte
		isStored bool
	}{
		"its key":     {hostKeyFile(t, seed), true},
		"another key": {hostKeyFile(t, guestwire.NewHostKeySeed()), false},
		"no key":      {[]byte("nonsense"), false},
	} {
		r, err := New(Config{Dir: t.TempDir(), VMs: m.vms, OpenExec: func(context.Context, string, guestwire.ExecRequest) (net.Conn, error) {
			return fakeCat(tt.file), nil
		}})
		must(t, err)
		r.hostKeys.update(t.Context(), m.rec.World(), nil)
		r.hostKeys.searches.Wait()
		stored, _ := os.ReadFile(filepath.Join(r.hostKeys.dir, id)) // missing unless isStored
		r.hostKeys.prepareKey(t.Context(), m.rec.World(), plan.VM{ID: id, Instance: o.id})
		next := r.hostKeys.seedOf(id)
		if tt.isStored != bytes.Equal(stored, seed) || !bytes.Equal(next, stored) {
			t.Errorf("the guest shows %s: stored %q, next boot %q", name, guestwire.HostKeySeed(stored).Public(), next.Public())
		}
	}
}

func hostKeyFile(t *testing.T, seed guestwire.HostKeySeed) []byte {
	block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(seed), "")
	must(t, err)
	return pem.EncodeToMemory(block)
}

// fakeCat returns the stream of a command that prints text.
func fakeCat(text []byte) net.Conn {
	ours, theirs := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, theirs) }() // ends when the reader closes the stream
	go func() {
		if guestwire.WriteFrame(theirs, guestwire.FrameStdout, text) == nil {
			_ = guestwire.WriteFrame(theirs, guestwire.FrameExit, []byte{0, 0, 0, 0}) // the reader reports a failure
		}
	}()
	return ours
}
