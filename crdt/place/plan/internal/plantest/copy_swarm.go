package plantest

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
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// CopySwarm runs Plan on nodes that share one view of the instance db. A test plays the copying
// services, by setting their statuses. VMs and fetches are done at once.
type CopySwarm struct {
	T         *testing.T
	Now       time.Duration
	Spec      appspec.Spec
	Nodes     []crdt.Node
	Dead      map[stmt.Key]time.Duration
	Quota     stmt.Quota
	Deleted   bool
	Removed   []stmt.Key // their revocations list a copy
	NotReady  string     // a disk whose VMs do not become ready
	Hosts     map[int]*copyHost
	decisions []string
}

type copyHost struct {
	Copies  map[plan.Slot]plan.CopyStatus
	Vms     map[string]plan.VMStatus
	Packs   map[string]plan.PackStatus
	Secrets map[string]string
	Written codes.Written // of each VM
	Crashes bool          // its VMs fail
	Out     plan.Output
}

func ShowKey(k stmt.Key) string { return fmt.Sprintf("n%d", k[0]) }

var Db0 = plan.Slot{Instance: "db", Slot: 0}

// NewCopySwarm returns a swarm that ranks its nodes n1, n2, n3 and so on.
func NewCopySwarm(t *testing.T, nodes int) *CopySwarm {
	c := &CopySwarm{T: t, Now: time.Hour, Dead: map[stmt.Key]time.Duration{}, Hosts: map[int]*copyHost{}}
	c.Spec = appspec.Spec{
		ID: "db", Owner: stmt.Key{99}, Generation: 1,
		Name: "db", Replicas: 1, Replicate: appspec.ReplicateSync,
		Pack: "A", VCPU: 1, MemoryBytes: 1 << 30, DiskBytes: 10 << 30,
		Phase:  appspec.PhaseRunning,
		Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept},
	}
	for salt := 0; ; salt++ {
		c.Nodes = nil
		for id := 1; id <= nodes; id++ {
			key := stmt.Key{byte(id), byte(salt), byte(salt >> 8)}
			c.Nodes = append(c.Nodes, crdt.Node{
				Key: key, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30},
				Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept, nodelabel.Disks: nodelabel.DisksKept},
			})
			c.Hosts[id] = &copyHost{Copies: map[plan.Slot]plan.CopyStatus{}, Vms: map[string]plan.VMStatus{}, Packs: map[string]plan.PackStatus{}}
		}
		if w := c.World(); slices.IsSorted(slices.Collect(w.RankedNodes(&c.Spec, w.IsAvailable))) {
			return c
		}
	}
}

func (c *CopySwarm) Node(id int) *crdt.Node {
	return &c.Nodes[slices.IndexFunc(c.Nodes, func(n crdt.Node) bool { return int(n.Key[0]) == id })]
}

func (c *CopySwarm) Key(id int) stmt.Key { return c.Node(id).Key }

func (c *CopySwarm) Keys(ids ...int) (out []stmt.Key) {
	for _, id := range ids {
		out = append(out, c.Key(id))
	}
	return out
}

func (c *CopySwarm) Change(edit func(*appspec.Spec)) {
	edit(&c.Spec)
	c.Spec.Generation++
}

func (c *CopySwarm) Kill(id int) {
	c.Dead[c.Key(id)], c.Hosts[id].Out.Timers = c.Now, plan.Timers{}
	for vmID, vm := range c.Hosts[id].Vms {
		vm.Phase, vm.Ready = plan.VMStopped, false
		c.Hosts[id].Vms[vmID] = vm
	}
	c.Edit(id, func(s *plan.CopyStatus) { s.Holds, s.Peers = false, nil })
}

func (c *CopySwarm) Revive(id int) { delete(c.Dead, c.Key(id)) }

func (c *CopySwarm) Forget(id int) {
	key := c.Key(id)
	c.Nodes = slices.DeleteFunc(c.Nodes, func(n crdt.Node) bool { return n.Key == key })
}

func (c *CopySwarm) Edit(id int, change func(*plan.CopyStatus)) {
	if s, isMember := c.Hosts[id].Copies[Db0]; isMember {
		change(&s)
		c.Hosts[id].Copies[Db0] = s
	}
}

// Record makes the services of the holder and its standbys agree on a record. They are its voters, if
// their number is odd.
func (c *CopySwarm) Record(slot plan.Slot, epoch uint64, holder int, standbys ...int) {
	s := plan.CopyStatus{
		Owner: c.Spec.Owner, Origin: 7, Epoch: epoch, Holder: c.Key(holder),
		Standbys: c.Keys(standbys...), Voters: c.Keys(holder), HasCopy: true, Whole: true, Listed: true,
	}
	if len(standbys)%2 == 0 {
		s.Voters = append(s.Voters, s.Standbys...)
	}
	own := s
	own.Holds, own.Safe, s.InStepAt = true, true, wallEpoch.Unix()
	for _, id := range standbys {
		c.Hosts[id].Copies[slot] = s
		own.Peers = append(own.Peers, crdt.CopyPeer{Node: c.Key(id), State: crdt.CopyInStep})
	}
	c.Hosts[holder].Copies[slot] = own
}

// Start runs db on n1, with these standbys in step.
func (c *CopySwarm) Start(standbys ...int) {
	c.Pass(0)
	c.Record(Db0, 1, 1, standbys...)
	c.Pass(0)
	c.decisions = nil
}

func (c *CopySwarm) World() world.World {
	w := world.World{
		Nodes: slices.Clone(c.Nodes), Show: ShowKey, Claims: map[string][]crdt.Claim{}, Copies: map[string][]crdt.Claim{}, Dead: c.Dead, Seen: map[stmt.Key]bool{},
		MayRun: func(s *appspec.Spec, k stmt.Key) bool {
			return len(s.Operators) == 0 || slices.Contains(s.Operators, k)
		},
		Quota:   func(stmt.Key) (stmt.Quota, bool) { return c.Quota, c.Quota != stmt.Quota{} },
		Deleted: func(stmt.Key, string) bool { return c.Deleted },
	}
	w.RemovedHosts = func(*appspec.Spec, int) []stmt.Key { return c.Removed }
	w.Stranded = func(string) (out []crdt.Claim) {
		for _, n := range c.Nodes {
			if w.HasLostVouch(&c.Spec, n.Key) {
				out = append(out, c.Hosts[int(n.Key[0])].Out.Claims...)
			}
		}
		return out
	}
	if !c.Deleted {
		w.Instances = []appspec.Spec{c.Spec}
	}
	for _, n := range c.Nodes {
		w.Seen[n.Key] = !w.IsDead(n.Key)
		for _, claim := range slices.Concat(c.Hosts[int(n.Key[0])].Out.Claims, c.Hosts[int(n.Key[0])].Out.Parts) {
			if !claim.CopyOnly && w.MayRun(&c.Spec, n.Key) {
				w.Claims["db"] = append(w.Claims["db"], claim)
			}
			if claim.Copy != nil && w.MayRun(&c.Spec, n.Key) {
				w.Copies["db"] = append(w.Copies["db"], claim)
			}
		}
	}
	return w
}

// Pass lets time pass, and then has all live nodes plan until nothing changes.
func (c *CopySwarm) Pass(d time.Duration) {
	c.T.Helper()
	c.Now += d
	for range 10 {
		changed := false
		for _, n := range c.Nodes {
			if _, dead := c.Dead[n.Key]; !dead {
				changed = c.Step(n.Key, c.Hosts[int(n.Key[0])]) || changed
			}
		}
		if !changed {
			return
		}
	}
	c.T.Fatalf("the plans keep changing: %s", c)
}

func (c *CopySwarm) Step(self stmt.Key, h *copyHost) (changed bool) {
	c.T.Helper()
	in := plan.Input{Now: c.Now, Self: self, World: c.World(), VMs: maps.Clone(h.Vms), Packs: h.Packs, Secrets: h.Secrets, Copies: h.Copies, Timers: h.Out.Timers}
	in.Leaving = c.Node(int(self[0])).Labels[nodelabel.Leaving] == nodelabel.LeavingNow
	if !in.World.MayRun(&c.Spec, self) { // as Of does
		in.World.Claims["db"] = append(in.World.Claims["db"], h.Out.Claims...)
	}
	out := plan.Plan(in)
	in.World = in.World.WithIndex(world.World{})
	if indexed := plan.Plan(in); fmt.Sprint(indexed) != fmt.Sprint(out) {
		c.T.Fatalf("with an index, %s plans\n%v, and not\n%v", ShowKey(self), indexed, out)
	}
	changed, h.Out = fmt.Sprint(out) != fmt.Sprint(h.Out), out
	for _, d := range out.Decisions {
		c.decisions = append(c.decisions, ShowKey(self)+" "+d.Text("db", c.Now, ShowKey))
	}
	for _, pack := range out.Fetch {
		if h.Packs[pack].State == plan.Absent {
			h.Packs[pack] = plan.PackStatus{State: plan.Complete}
		}
	}
	clear(h.Vms)
	for _, want := range out.VMs {
		vm := plan.VMStatus{
			Incarnation: want.Incarnation, Restart: want.Restart, Phase: plan.VMStopped, HasData: in.VMs[want.ID].HasData, Restored: in.VMs[want.ID].Restored,
		}
		st, isMember := h.Copies[want.Slot]
		if want.NeedsRestore && vm.Restored == "" {
			vm.Phase, vm.Why.Code, vm.Reason = plan.VMLaunching, codes.AwaitsData, "waits for its data"
		} else if want.Run && (st.Holds || !isMember && !want.Copied) {
			vm.Phase, vm.Ready, vm.HasData, vm.StartedAt = plan.VMRunning, true, true, 1
			vm.ReadyAt = 1
			if want.Incarnation == c.NotReady {
				vm.Phase, vm.Ready, vm.ReadyAt, vm.Booted = plan.VMLaunching, false, 0, true
			}
		} else if want.Run {
			vm.Phase = plan.VMLaunching
		}
		vm.Written = h.Written
		if h.Crashes {
			vm.Phase, vm.Ready = plan.VMFailed, false
		}
		if c.Quota.Disk > 0 {
			c.sizeDisks(&vm, in.VMs[want.ID], want, h.Packs[want.Pack])
		}
		h.Vms[want.ID] = vm
	}
	for _, want := range out.Copies {
		if st, isMember := h.Copies[want.Slot]; isMember {
			st.Released = !want.HandTo.IsZero() && h.Vms[appspec.VMID("db", want.Slot.Slot)].Phase != plan.VMRunning
			h.Copies[want.Slot] = st
		}
	}
	return changed
}

// sizeDisks lets the disks of a VM grow as the spec asks. They never shrink.
func (c *CopySwarm) sizeDisks(vm *plan.VMStatus, before plan.VMStatus, want plan.VM, pack plan.PackStatus) {
	vm.Size, vm.DiskBytes, vm.VolumeBytes = before.Size, before.DiskBytes, before.VolumeBytes
	if want.Keep {
		return
	}
	if vm.Incarnation != before.Incarnation {
		vm.DiskBytes = 0
	}
	vm.DiskBytes, vm.VolumeBytes = max(vm.DiskBytes, c.Spec.DiskBytes-pack.VolumeBytes), max(vm.VolumeBytes, pack.VolumeBytes)
	vm.Size = (crdt.Resources{CPUs: c.Spec.VCPU, Memory: c.Spec.MemoryBytes, Disk: vm.DiskBytes})
	if pack.VolumeBytes > 0 {
		vm.Size.Disk += vm.VolumeBytes
	}
}

// String lists what each live node claims and wants. It leaves out those that only follow.
func (c *CopySwarm) String() string {
	var lines []string
	for _, n := range c.Nodes {
		if _, dead := c.Dead[n.Key]; dead {
			continue
		}
		var words []string
		out := c.Hosts[int(n.Key[0])].Out
		for _, claim := range out.Claims {
			words = append(words, string(claim.Phase))
		}
		for _, w := range out.Copies {
			words = append(words, describeWant(w)...)
		}
		if len(words) > 0 {
			lines = append(lines, ShowKey(n.Key)+": "+strings.Join(words, " "))
		}
	}
	return strings.Join(lines, "; ")
}

func describeWant(w plan.CopyWant) (words []string) {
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

// Expect lets time pass, and checks the result.
func (c *CopySwarm) Expect(after time.Duration, want string) {
	c.T.Helper()
	c.Pass(after)
	if c.String() != want {
		c.T.Fatalf("after %v:\n got %s\nwant %s", after, c, want)
	}
}

func (c *CopySwarm) ExpectStatus(want string) {
	c.T.Helper()
	word, reason, code := explain.StatusWithCode(c.World(), &c.Spec)
	if got := fmt.Sprintf("%s %s: %s", word, code, reason); got != want {
		c.T.Fatalf("the status is\n%s, want\n%s", got, want)
	}
}

func (c *CopySwarm) ExpectMove(want string) {
	c.T.Helper()
	state, why := explain.MoveOf(c.World(), &c.Spec, 0)
	if got := string(state) + wording.WithSeparator(": ", why); got != want {
		c.T.Fatalf("the move is %q, want %q", got, want)
	}
}

func (c *CopySwarm) ExpectDecision(want string) {
	c.T.Helper()
	if !slices.Contains(c.decisions, want) {
		c.T.Fatalf("the decisions %q lack %q", c.decisions, want)
	}
}

func (c *CopySwarm) OrderMove(id string, to stmt.Key) {
	c.Change(func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: id, To: to}} })
}
