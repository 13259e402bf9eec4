package reconcile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/store/rootnode"
)

// testLeases are short, but still far longer than a busy host takes to answer.
var testLeases = lease.Times{Lease: 4 * time.Second, Margin: 600 * time.Millisecond}

// contractRig is three nodes, all of them voters, and one leased replica.
type contractRig struct {
	*owner
	ms []*machine
}

func newFence(t *testing.T) *contractRig { return newContract(t, appspec.PartitionFence, 2) }

// newContract is newFence for any contract.
func newContract(t *testing.T, contract string, replicas int) *contractRig {
	t.Helper()
	h, l := newHub(), newLibrary()
	pack := l.add("web", rootnode.RunConfig{Entrypoint: []string{"/web"}})
	f := &contractRig{ms: []*machine{newMachine(t, h, l, 1), newMachine(t, h, l, 2), newMachine(t, h, l, 3)}}
	a, err := authors.New(keyOf(200), network, nil)
	must(t, err)
	s := appspec.Spec{
		Name: "web", Replicas: replicas,
		Pack: pack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Partition: contract,
		Phase: appspec.PhaseRunning,
	}
	for _, m := range f.ms {
		s.Voters = append(s.Voters, m.key)
	}
	id, raws, err := a.Create(s)
	must(t, err)
	f.owner = &owner{t, a, id}
	f.submit(f.ms[0], raws)
	if contract == appspec.PartitionFence {
		f.watch()
	}
	return f
}

// runs reports whether the node's VM is ready, and whether it executes now according to its shim
// and the clock.
func (f *contractRig) runs(m *machine) (ready, executes bool) {
	for _, s := range m.vms.List() {
		if s.ID == f.id+"-0" && s.ShimPID != 0 {
			return s.Ready, !s.Leased || boottime.Now() < s.HeldUntil
		}
	}
	return false, false
}

// watch checks, until the test ends, that two VMs never execute at once.
func (f *contractRig) watch() {
	stop, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-stop:
				return
			case <-tick.C:
			}
			n := 0
			for _, m := range f.ms {
				if _, executes := f.runs(m); executes {
					n++
				}
			}
			if n > 1 {
				f.t.Error("two VMs of a leased instance ran at the same time")
				return
			}
		}
	}()
	f.t.Cleanup(func() {
		close(stop)
		<-ended
	})
}

// serves waits for a node other than not whose replica is ready and executes.
func (f *contractRig) serves(what string, not *machine) (holder *machine) {
	f.t.Helper()
	within(f.t, 60*time.Second, what, func() error {
		var why []string
		for _, m := range f.ms {
			if ready, executes := f.runs(m); ready && executes && m != not {
				holder = m
				return nil
			}
			for _, c := range m.state.View().ClaimsBy(m.key) {
				why = append(why, fmt.Sprintf("%d: %s gen=%d %s", m.n, c.Phase, c.Generation, c.Reason))
			}
		}
		return fmt.Errorf("nobody runs it: %q", why)
	})
	return holder
}

// The node that runs a leased replica is cut off, and its VM pauses before another node's starts.
// When it returns, it gives up the slot. A drained node hands the slot over.
func TestFence(t *testing.T) {
	f := newFence(t)
	first := f.serves("the replica runs", nil)
	was := first.vms.List()[0].HeldUntil
	within(t, 20*time.Second, "a renewal", func() error {
		if first.vms.List()[0].HeldUntil <= was {
			return errors.New("none")
		}
		return nil
	})

	first.end.setCut(true)
	within(t, 30*time.Second, "the cut-off VM pauses", func() error {
		for _, s := range first.vms.List() {
			if s.Ready || s.Phase != vmspec.Unhealthy {
				return fmt.Errorf("%+v", s)
			}
		}
		return nil
	})
	paused := boottime.Now()
	for _, m := range f.ms {
		if _, executes := f.runs(m); executes {
			t.Errorf("node %d ran the VM before the cut-off node's lease had expired", m.n)
		}
	}
	second := f.serves("a takeover", first)
	t.Logf("taken over %v after the pause", boottime.Now()-paused)

	first.end.setCut(false)
	within(t, 60*time.Second, "the first node gives up the slot", func() error {
		if n := len(first.vms.List()); n != 0 {
			return fmt.Errorf("%+v; claims %+v; dead %v", first.vms.List(), first.state.View().Claims(f.id), first.prober.Dead())
		}
		return nil
	})
	if ready, executes := f.runs(second); !ready || !executes {
		t.Error("the second node stopped serving")
	}

	must(t, second.rec.SetDraining(true))
	start := boottime.Now()
	f.serves("a handover", second)
	t.Logf("handed over within %v", boottime.Now()-start)
}

// The host of a leased replica is cut off, and another node starts the replica with an empty disk.
// The host returns before that replica is ready, and resumes its own.
func TestLeasedReplicaGoesBackToItsData(t *testing.T) {
	f := newFence(t)
	host := f.serves("the replica runs", nil)
	was := host.vms.List()[0]
	for _, m := range f.ms {
		m.hangs.Store(m != host)
	}
	host.end.setCut(true)
	within(t, 60*time.Second, "another node starts the replica", func() error {
		for _, m := range f.ms {
			if _, executes := f.runs(m); executes && m != host {
				return nil
			}
		}
		return errors.New("none does")
	})
	host.end.setCut(false)
	within(t, 60*time.Second, "the original host resumes the replica", func() error {
		if ready, executes := f.runs(host); !ready || !executes {
			return fmt.Errorf("claims %+v", host.state.View().Claims(f.id))
		}
		for _, m := range f.ms {
			if n := len(m.vms.List()); n > 0 && m != host {
				return fmt.Errorf("machine %d has %d VMs", m.n, n)
			}
		}
		return nil
	})
	if now := host.vms.List()[0]; !now.StartedAt.Equal(was.StartedAt) {
		t.Errorf("the VM was restarted at %v, want the VM from %v resumed", now.StartedAt, was.StartedAt)
	}
}

// A leased instance pauses when most of its voters are gone, until its owner signs new ones.
func TestFenceWithoutMajority(t *testing.T) {
	f := newFence(t)
	holder := f.serves("the replica runs", nil)
	if s := holder.leases.Stats(); s.Held != 1 || s.Paused != 0 {
		t.Errorf("the holder's lease stats are %+v, want 1 held and 0 paused", s)
	}
	granted := uint64(0)
	for _, m := range f.ms {
		granted += m.leases.Stats().Granted
	}
	if granted < 2 {
		t.Errorf("%d votes were granted, want at least 2 of 3", granted)
	}
	for _, m := range f.ms {
		if m != holder {
			m.kill()
		}
	}
	within(t, 60*time.Second, "the replica pauses", func() error {
		if _, executes := f.runs(holder); executes {
			return errors.New("it runs")
		}
		for _, c := range holder.state.View().ClaimsBy(holder.key) {
			if c.Phase != crdt.ClaimStopped || c.Ready || c.Reason != "sees 1 of 3 voters" {
				return fmt.Errorf("%+v", c)
			}
		}
		return nil
	})
	if s := holder.leases.Stats(); s.Held != 0 || s.Paused != 1 || s.RenewalsFailed == 0 {
		t.Errorf("the paused node's lease stats are %+v, want 0 held, 1 paused and failed renewals", s)
	}
	f.set(holder, func(s *appspec.Spec) { s.Voters = []stmt.Key{holder.key} })
	f.serves("the replica runs with the new voters", nil)
}

// The node that is cut off stops its replica and keeps the disk, and the others start one. The
// surplus ends when it returns.
func TestStopMinority(t *testing.T) {
	f := newContract(t, appspec.PartitionStopMinority, 1)
	first := f.serves("the replica runs", nil)
	first.end.setCut(true)
	within(t, 60*time.Second, "the minority stops", func() error {
		vms := first.vms.List()
		if len(vms) != 1 || vms[0].Phase != vmspec.Stopped {
			return fmt.Errorf("%+v", vms)
		}
		for _, c := range first.state.View().ClaimsBy(first.key) {
			if c.Phase != crdt.ClaimStopped || c.Reason != "sees 1 of 3 voters" {
				return fmt.Errorf("%+v", c)
			}
		}
		return nil
	})
	if _, err := os.Stat(filepath.Join(first.dir, "vms", first.vms.List()[0].ID, "disk.raw")); err != nil {
		t.Errorf("its disk: %v", err)
	}
	second := f.serves("the majority takes over", first)
	first.end.setCut(false)
	within(t, 60*time.Second, "the first node gives up the slot", func() error {
		if vms := first.vms.List(); len(vms) != 0 {
			return fmt.Errorf("%+v", vms)
		}
		return nil
	})
	if ready, executes := f.runs(second); !ready || !executes {
		t.Error("the second node stopped serving")
	}
}

// A voter answers from its own state. No request makes up for a missing claim or spec, and a
// malformed one ends the stream.
func TestHostileHolders(t *testing.T) {
	f := newFence(t)
	holder := f.serves("the replica runs", nil)
	var others []*machine
	for _, m := range f.ms {
		if m != holder {
			others = append(others, m)
		}
	}
	voter, thief := others[0], others[1]
	spec, _ := voter.state.View().Instance(f.id)
	doc, err := appspec.ParseDocID(f.id)
	must(t, err)
	good := leaseRequest{Instance: doc, Set: lease.SetOf(spec.Term, spec.Voters), Nonce: 7}
	with := func(f func(*leaseRequest)) leaseRequest { r := good; f(&r); return r }
	before := voter.leases.Stats().Denied
	for name, r := range map[string]leaseRequest{
		"without a claim":                    good,
		"that falsely claims the lease":      with(func(r *leaseRequest) { r.Held = true }),
		"with another set of voters":         with(func(r *leaseRequest) { r.Set[0]++ }),
		"of an unknown instance":             with(func(r *leaseRequest) { r.Instance[0]++ }),
		"that releases another node's lease": with(func(r *leaseRequest) { r.Release = true }),
	} {
		c, err := thief.end.Open(t.Context(), PeerOf(voter.key), ProtoLease)
		must(t, err)
		var a leaseAnswer
		if err := errors.Join(writeMessage(c, r), readLeaseFrame(c, &a), c.Close()); err != nil || a.Granted || a.Reason == "" {
			t.Errorf("a holder %s: %+v, %v", name, a, err)
		}
	}
	if n := voter.leases.Stats().Denied - before; n < 4 { // a release is not counted
		t.Errorf("the voter counted %d refusals, want at least 4", n)
	}
	for name, b := range map[string][]byte{
		"nothing": {0, 0, 0, 0}, "much": binary.BigEndian.AppendUint32(nil, maxLeaseFrame+1), "no map": {0, 0, 0, 1, 0xff},
		"another ID": {0, 0, 0, 7, 0xa1, 0x64, 'i', 'n', 's', 't', 0x40},
	} {
		c, err := thief.end.Open(t.Context(), PeerOf(voter.key), ProtoLease)
		must(t, err)
		_, _ = c.Write(b) // the voter may have hung up already
		if n, err := io.Copy(io.Discard, c); n != 0 {
			t.Errorf("the voter answered the malformed request %s: %d bytes, %v", name, n, err)
		}
	}
	if ready, executes := f.runs(holder); !ready || !executes {
		t.Error("the real holder stopped serving")
	}
}

// While a lease lasts, a twin of the holder is refused. The holder keeps the lease, even after its
// formd restarts.
func TestLeaseIsOfOneMachine(t *testing.T) {
	f := newFence(t)
	holder := f.serves("the replica runs", nil)
	voter := f.ms[0]
	if voter == holder {
		voter = f.ms[1]
	}
	spec, _ := voter.state.View().Instance(f.id)
	doc, err := appspec.ParseDocID(f.id)
	must(t, err)
	ask := func(run uint64) (a leaseAnswer) {
		t.Helper()
		c, err := holder.end.Open(t.Context(), PeerOf(voter.key), ProtoLease)
		must(t, err)
		r := leaseRequest{Instance: doc, Set: lease.SetOf(spec.Term, spec.Voters), Nonce: 7, Held: true, Run: run}
		must(t, errors.Join(writeMessage(c, r), readLeaseFrame(c, &a), c.Close()))
		return a
	}
	same, err := HostRunID(holder.dir)
	must(t, err)
	within(t, 10*time.Second, "the voter grants the lease", func() error { // two others may have been enough
		if a := ask(same); !a.Granted {
			return errors.New(a.Reason)
		}
		return nil
	})
	if a := ask(same + 1); a.Granted || !a.Busy || !strings.Contains(a.Reason, "another machine with this node's key") {
		t.Errorf("a second host with the holder's key got %+v, want a refusal as busy", a)
	}
}

// A voter loads what it saved. A file that is torn, corrupt or from another version counts as lost.
func TestVotesAreKept(t *testing.T) {
	dir := t.TempDir()
	if m, err := loadVotes(dir); m != nil || err != nil {
		t.Fatalf("nothing: %v, %v", m, err)
	}
	want := lease.Memory{Boot: "b", Fresh: 5, Votes: []lease.Vote{
		{Instance: "web", Set: lease.SetID{1}, Holder: stmt.Key{2}, Nonce: 1 << 60, Until: 9, Wait: 8, Term: 3},
	}}
	must(t, saveVotes(dir, want))
	if m, err := loadVotes(dir); err != nil || fmt.Sprint(*m) != fmt.Sprint(want) {
		t.Errorf("got %+v, %v", m, err)
	}
	path := filepath.Join(dir, votesFile)
	whole, err := os.ReadFile(path)
	must(t, err)
	for i := range whole {
		flipped := bytes.Clone(whole)
		flipped[i] ^= 1
		for _, bad := range [][]byte{whole[:i], flipped} {
			must(t, os.WriteFile(path, bad, 0o600))
			if m, err := loadVotes(dir); m != nil || err != nil {
				t.Fatalf("a file of %d bytes, damaged at byte %d, loaded as %+v, %v; want no votes and no error", len(bad), i, m, err)
			}
		}
	}
	if err := saveVotes(filepath.Join(dir, "none"), want); err == nil {
		t.Error("saving votes in a nonexistent folder succeeded")
	}
}

// The frames are as docs/reference/wire.md describes them. They serve as examples for other implementations.
func TestLeaseFrames(t *testing.T) {
	voters := []stmt.Key{{3}, {1}, {2}}
	set := lease.SetOf(7, voters)
	var out strings.Builder
	fmt.Fprintf(&out, "set of term 7 and the keys 03…00, 01…00, 02…00: %x\n", set[:])
	for _, v := range []struct {
		name  string
		frame any
	}{
		{"request", leaseRequest{Instance: appspec.DocID{1, 2, 3}, Set: set, Nonce: 258}},
		{"request of who holds a lease", leaseRequest{Instance: appspec.DocID{1, 2, 3}, Set: set, Nonce: 259, Held: true}},
		{"request that names the machine", leaseRequest{Instance: appspec.DocID{1, 2, 3}, Set: set, Nonce: 260, Run: 1 << 40}},
		{"release", leaseRequest{Instance: appspec.DocID{1, 2, 3}, Set: set, Nonce: 259, Release: true}},
		{"granted", leaseAnswer{Granted: true}},
		{"busy", leaseAnswer{Busy: true, Reason: "another node may still hold the lease"}},
		{"later", leaseAnswer{Later: true, Reason: "a later claim on the slot is known"}},
	} {
		var b bytes.Buffer
		must(t, writeMessage(&b, v.frame))
		fmt.Fprintf(&out, "%s: %x\n", v.name, b.Bytes())
	}
	golden.Check(t, "testdata/lease-frames.txt", out.String())
}

// FuzzLeaseFrame: a frame is refused, or means one request.
func FuzzLeaseFrame(f *testing.F) {
	var b bytes.Buffer
	if err := writeMessage(&b, leaseRequest{Nonce: 7, Held: true}); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte{0, 0, 0, 1, 0xa0})
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, frame []byte) {
		var r, same leaseRequest
		if readLeaseFrame(bytes.NewReader(frame), &r) != nil {
			return
		}
		var again bytes.Buffer
		must(t, writeMessage(&again, r))
		if err := readLeaseFrame(&again, &same); err != nil || same != r {
			t.Fatalf("%+v, read again %+v, %v", r, same, err)
		}
	})
}

// A node wakes where no peer answers, and so plans nothing. It still stops replicas under
// stop-minority as soon as it finds their voters dead, and leaves other VMs alone. Its claims
// change only when it plans again.
func TestStopMinorityWhileNothingIsDecided(t *testing.T) {
	f := newContract(t, appspec.PartitionStopMinority, 1)
	holder := f.serves("the replica runs", nil)
	holder.deciding(true)
	pack := holder.lib.add("keeps", rootnode.RunConfig{})
	id, raws, err := f.a.Create(appspec.Spec{Name: "keeps", Replicas: 3, Pack: pack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30})
	must(t, err)
	f.submit(holder, raws)
	keeps := &owner{t, f.a, id}
	keeps.waitReady(holder, 3)

	holder.clock.stop(0)
	holder.end.setMute(true)
	holder.clock.stop(time.Hour)
	holder.runSteps(1)
	if holder.rec.Deciding() {
		t.Fatal("the node makes decisions immediately after waking")
	}
	holder.gate.mu.Lock()
	writes := holder.gate.writes
	holder.gate.mu.Unlock()
	woke, advanced := boottime.Now(), time.Duration(0)
	within(t, 60*time.Second, "the minority stops", func() error {
		// Advance time, but by less than a node waits before it plans alone.
		if d := boottime.Now() - woke - advanced; advanced+d < 25*time.Second {
			holder.clock.stop(d)
			advanced += d
		}
		holder.rec.Kick()
		for _, s := range holder.vms.List() {
			switch {
			case s.ID == appspec.VMID(f.id, 0) && s.Phase != vmspec.Stopped:
				return fmt.Errorf("%v: %+v", advanced, s)
			case s.ID != appspec.VMID(f.id, 0) && !s.Ready:
				t.Fatalf("an unrelated VM is no longer ready: %+v", s)
			}
		}
		return nil
	})
	if n := len(holder.vms.List()); n != 2 || holder.rec.Deciding() {
		t.Errorf("%d VMs remain (want 2); the node makes decisions: %v (want false)", n, holder.rec.Deciding())
	}
	holder.gate.mu.Lock()
	if n := holder.gate.writes; n != writes {
		t.Errorf("the node wrote its claims %d times, want 0", n-writes)
	}
	holder.gate.mu.Unlock()
	holder.end.setMute(false)
	holder.deciding(true)
	f.serves("the replica runs again on some node", nil)
}
