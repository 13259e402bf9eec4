package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// copySwarm runs Plan on nodes that share one view of the instance db. A test plays the copying
// services, by setting their statuses. VMs and fetches are done at once.
type copySwarm struct {
	t         *testing.T
	now       time.Duration
	spec      appspec.Spec
	nodes     []crdt.Node
	dead      map[stmt.Key]time.Duration
	quota     stmt.Quota
	deleted   bool
	removed   []stmt.Key // their revocations list a copy
	notReady  string     // a disk whose VMs do not become ready
	hosts     map[int]*copyHost
	decisions []string
}

type copyHost struct {
	copies  map[Slot]CopyStatus
	vms     map[string]VMStatus
	packs   map[string]PackStatus
	secrets map[string]string
	written codes.Written // of each VM
	crashes bool          // its VMs fail
	out     Output
}

func showKey(k stmt.Key) string { return fmt.Sprintf("n%d", k[0]) }

var db0 = Slot{"db", 0}

// newCopySwarm returns a swarm that ranks its nodes n1, n2, n3 and so on.
func newCopySwarm(t *testing.T, nodes int) *copySwarm {
	c := &copySwarm{t: t, now: time.Hour, dead: map[stmt.Key]time.Duration{}, hosts: map[int]*copyHost{}}
	c.spec = appspec.Spec{
		ID: "db", Owner: stmt.Key{99}, Generation: 1,
		Name: "db", Replicas: 1, Replicate: appspec.ReplicateSync,
		Pack: "A", VCPU: 1, MemoryBytes: 1 << 30, DiskBytes: 10 << 30,
		Phase:  appspec.PhaseRunning,
		Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept},
	}
	for salt := 0; ; salt++ {
		c.nodes = nil
		for id := 1; id <= nodes; id++ {
			key := stmt.Key{byte(id), byte(salt), byte(salt >> 8)}
			c.nodes = append(c.nodes, crdt.Node{Key: key, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}, Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept, nodelabel.Disks: nodelabel.DisksKept}})
			c.hosts[id] = &copyHost{copies: map[Slot]CopyStatus{}, vms: map[string]VMStatus{}, packs: map[string]PackStatus{}}
		}
		if w := c.world(); slices.IsSorted(slices.Collect(w.rankedNodes(&c.spec, w.isAvailable))) {
			return c
		}
	}
}

func (c *copySwarm) node(id int) *crdt.Node {
	return &c.nodes[slices.IndexFunc(c.nodes, func(n crdt.Node) bool { return int(n.Key[0]) == id })]
}

func (c *copySwarm) key(id int) stmt.Key { return c.node(id).Key }

func (c *copySwarm) keys(ids ...int) (out []stmt.Key) {
	for _, id := range ids {
		out = append(out, c.key(id))
	}
	return out
}

func (c *copySwarm) change(edit func(*appspec.Spec)) {
	edit(&c.spec)
	c.spec.Generation++
}

func (c *copySwarm) kill(id int) {
	c.dead[c.key(id)], c.hosts[id].out.Timers = c.now, Timers{}
	for vmID, vm := range c.hosts[id].vms {
		vm.Phase, vm.Ready = VMStopped, false
		c.hosts[id].vms[vmID] = vm
	}
	c.edit(id, func(s *CopyStatus) { s.Holds, s.Peers = false, nil })
}

func (c *copySwarm) revive(id int) { delete(c.dead, c.key(id)) }

func (c *copySwarm) forget(id int) {
	key := c.key(id)
	c.nodes = slices.DeleteFunc(c.nodes, func(n crdt.Node) bool { return n.Key == key })
}

func (c *copySwarm) edit(id int, change func(*CopyStatus)) {
	if s, isMember := c.hosts[id].copies[db0]; isMember {
		change(&s)
		c.hosts[id].copies[db0] = s
	}
}

// record makes the services of the holder and its standbys agree on a record. They are its voters, if
// their number is odd.
func (c *copySwarm) record(slot Slot, epoch uint64, holder int, standbys ...int) {
	s := CopyStatus{Owner: c.spec.Owner, Origin: 7, Epoch: epoch, Holder: c.key(holder), Standbys: c.keys(standbys...), Voters: c.keys(holder), HasCopy: true, Whole: true, Listed: true}
	if len(standbys)%2 == 0 {
		s.Voters = append(s.Voters, s.Standbys...)
	}
	own := s
	own.Holds, own.Safe, s.InStepAt = true, true, wallEpoch.Unix()
	for _, id := range standbys {
		c.hosts[id].copies[slot] = s
		own.Peers = append(own.Peers, crdt.CopyPeer{Node: c.key(id), State: crdt.CopyInStep})
	}
	c.hosts[holder].copies[slot] = own
}

// start runs db on n1, with these standbys in step.
func (c *copySwarm) start(standbys ...int) {
	c.pass(0)
	c.record(db0, 1, 1, standbys...)
	c.pass(0)
	c.decisions = nil
}

func (c *copySwarm) world() World {
	w := World{
		Nodes: slices.Clone(c.nodes), Show: showKey, Claims: map[string][]crdt.Claim{}, Copies: map[string][]crdt.Claim{}, Dead: c.dead, Seen: map[stmt.Key]bool{},
		MayRun: func(s *appspec.Spec, k stmt.Key) bool {
			return len(s.Operators) == 0 || slices.Contains(s.Operators, k)
		},
		Quota:   func(stmt.Key) (stmt.Quota, bool) { return c.quota, c.quota != stmt.Quota{} },
		Deleted: func(stmt.Key, string) bool { return c.deleted },
	}
	w.RemovedHosts = func(*appspec.Spec, int) []stmt.Key { return c.removed }
	w.Stranded = func(string) (out []crdt.Claim) {
		for _, n := range c.nodes {
			if w.HasLostVouch(&c.spec, n.Key) {
				out = append(out, c.hosts[int(n.Key[0])].out.Claims...)
			}
		}
		return out
	}
	if !c.deleted {
		w.Instances = []appspec.Spec{c.spec}
	}
	for _, n := range c.nodes {
		w.Seen[n.Key] = !w.isDead(n.Key)
		for _, claim := range slices.Concat(c.hosts[int(n.Key[0])].out.Claims, c.hosts[int(n.Key[0])].out.Parts) {
			if !claim.CopyOnly && w.MayRun(&c.spec, n.Key) {
				w.Claims["db"] = append(w.Claims["db"], claim)
			}
			if claim.Copy != nil && w.MayRun(&c.spec, n.Key) {
				w.Copies["db"] = append(w.Copies["db"], claim)
			}
		}
	}
	return w
}

// pass lets time pass, and then has all live nodes plan until nothing changes.
func (c *copySwarm) pass(d time.Duration) {
	c.t.Helper()
	c.now += d
	for range 10 {
		changed := false
		for _, n := range c.nodes {
			if _, dead := c.dead[n.Key]; !dead {
				changed = c.step(n.Key, c.hosts[int(n.Key[0])]) || changed
			}
		}
		if !changed {
			return
		}
	}
	c.t.Fatalf("the plans keep changing: %s", c)
}

func (c *copySwarm) step(self stmt.Key, h *copyHost) (changed bool) {
	c.t.Helper()
	in := Input{Now: c.now, Self: self, World: c.world(), VMs: maps.Clone(h.vms), Packs: h.packs, Secrets: h.secrets, Copies: h.copies, Timers: h.out.Timers}
	in.Leaving = c.node(int(self[0])).Labels[nodelabel.Leaving] == nodelabel.LeavingNow
	if !in.World.MayRun(&c.spec, self) { // as WorldOf does
		in.World.Claims["db"] = append(in.World.Claims["db"], h.out.Claims...)
	}
	out := Plan(in)
	in.World = in.World.WithIndex(World{})
	if indexed := Plan(in); fmt.Sprint(indexed) != fmt.Sprint(out) {
		c.t.Fatalf("with an index, %s plans\n%v, and not\n%v", showKey(self), indexed, out)
	}
	changed, h.out = fmt.Sprint(out) != fmt.Sprint(h.out), out
	for _, d := range out.Decisions {
		c.decisions = append(c.decisions, showKey(self)+" "+d.Text("db", c.now, showKey))
	}
	for _, pack := range out.Fetch {
		if h.packs[pack].State == Absent {
			h.packs[pack] = PackStatus{State: Complete}
		}
	}
	clear(h.vms)
	for _, want := range out.VMs {
		vm := VMStatus{Incarnation: want.Incarnation, Restart: want.Restart, Phase: VMStopped, HasData: in.VMs[want.ID].HasData, Restored: in.VMs[want.ID].Restored}
		st, isMember := h.copies[want.Slot]
		if want.NeedsRestore && vm.Restored == "" {
			vm.Phase, vm.Why.Code, vm.Reason = VMLaunching, codes.AwaitsData, "waits for its data"
		} else if want.Run && (st.Holds || !isMember && !want.Copied) {
			vm.Phase, vm.Ready, vm.HasData, vm.StartedAt = VMRunning, true, true, 1
			vm.ReadyAt = 1
			if want.Incarnation == c.notReady {
				vm.Phase, vm.Ready, vm.ReadyAt, vm.Booted = VMLaunching, false, 0, true
			}
		} else if want.Run {
			vm.Phase = VMLaunching
		}
		vm.Written = h.written
		if h.crashes {
			vm.Phase, vm.Ready = VMFailed, false
		}
		if c.quota.Disk > 0 {
			c.sizeDisks(&vm, in.VMs[want.ID], want, h.packs[want.Pack])
		}
		h.vms[want.ID] = vm
	}
	for _, want := range out.Copies {
		if st, isMember := h.copies[want.Slot]; isMember {
			st.Released = !want.HandTo.IsZero() && h.vms[appspec.VMID("db", want.Slot.Slot)].Phase != VMRunning
			h.copies[want.Slot] = st
		}
	}
	return changed
}

// sizeDisks lets the disks of a VM grow as the spec asks. They never shrink.
func (c *copySwarm) sizeDisks(vm *VMStatus, before VMStatus, want VM, pack PackStatus) {
	vm.Size, vm.DiskBytes, vm.VolumeBytes = before.Size, before.DiskBytes, before.VolumeBytes
	if want.Keep {
		return
	}
	if vm.Incarnation != before.Incarnation {
		vm.DiskBytes = 0
	}
	vm.DiskBytes, vm.VolumeBytes = max(vm.DiskBytes, c.spec.DiskBytes-pack.VolumeBytes), max(vm.VolumeBytes, pack.VolumeBytes)
	vm.Size = (crdt.Resources{CPUs: c.spec.VCPU, Memory: c.spec.MemoryBytes, Disk: vm.DiskBytes})
	if pack.VolumeBytes > 0 {
		vm.Size.Disk += vm.VolumeBytes
	}
}

// String lists what each live node claims and wants. It leaves out those that only follow.
func (c *copySwarm) String() string {
	var lines []string
	for _, n := range c.nodes {
		if _, dead := c.dead[n.Key]; dead {
			continue
		}
		var words []string
		out := c.hosts[int(n.Key[0])].out
		for _, claim := range out.Claims {
			words = append(words, string(claim.Phase))
		}
		for _, w := range out.Copies {
			words = append(words, describeWant(w)...)
		}
		if len(words) > 0 {
			lines = append(lines, showKey(n.Key)+": "+strings.Join(words, " "))
		}
	}
	return strings.Join(lines, "; ")
}

func describeWant(w CopyWant) (words []string) {
	note := func(is bool, word string, nodes ...stmt.Key) {
		for _, k := range slices.SortedFunc(slices.Values(nodes), stmt.Key.Compare) {
			word += fmt.Sprint(k[0])
		}
		if is {
			words = append(words, word)
		}
	}
	note(w.Hold, "hold")
	note(w.Found, "found")
	note(w.Hold && w.Off, "off")
	note(w.Override.Era != 0, "override")
	note(len(w.Standbys) > 0, "standbys=", w.Standbys...)
	note(len(w.Voters) > 1, "voters=", w.Voters...)
	note(!w.HandTo.IsZero(), "to=", w.HandTo)
	note(!w.MoveTo.IsZero(), "live-to=", w.MoveTo)
	note(!w.MoveFrom.IsZero(), "live-from=", w.MoveFrom)
	note(w.Deleted, "deleted")
	return words
}

// expect lets time pass, and checks the result.
func (c *copySwarm) expect(after time.Duration, want string) {
	c.t.Helper()
	c.pass(after)
	if c.String() != want {
		c.t.Fatalf("after %v:\n got %s\nwant %s", after, c, want)
	}
}

func (c *copySwarm) expectStatus(want string) {
	c.t.Helper()
	word, reason, code := StatusWithCode(c.world(), &c.spec)
	if got := fmt.Sprintf("%s %s: %s", word, code, reason); got != want {
		c.t.Fatalf("the status is\n%s, want\n%s", got, want)
	}
}

func (c *copySwarm) expectMove(want string) {
	c.t.Helper()
	state, why := c.world().MoveOf(&c.spec, 0)
	if got := string(state) + withSeparator(": ", why); got != want {
		c.t.Fatalf("the move is %q, want %q", got, want)
	}
}

func (c *copySwarm) expectDecision(want string) {
	c.t.Helper()
	if !slices.Contains(c.decisions, want) {
		c.t.Fatalf("the decisions %q lack %q", c.decisions, want)
	}
}

func (c *copySwarm) orderMove(id string, to stmt.Key) {
	c.change(func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: id, To: to}} })
}
