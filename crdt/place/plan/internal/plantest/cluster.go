package plantest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Cluster runs one Plan per node on simulated hosts. Registers spread to all reachable nodes, a
// node counts as dead after detect of silence, fetches take fetchTime and boots take bootTime.
// Events of interest go to the transcript.
type Cluster struct {
	Now   time.Duration
	Tick  time.Duration
	steps int
	Nodes []*SimNode
	Specs map[string]appspec.Spec
	Sizes map[string]map[uint64]crdt.Resources // of instances, by generation
	Log   strings.Builder
	Bad   []string          // violated safety invariants
	Fails map[string]bool   // packs whose VMs fail
	Hangs map[int]bool      // nodes whose VMs hang while they boot
	noted map[string]string // last line of each subject, to log changes only
	Did   []string          // decisions of all nodes, in words

	Hysteresis   time.Duration        // as Input has it
	ranks        world.Ranks          // of all nodes
	Quota        *stmt.Quota          // of the owner of everything
	OwnerOut     bool                 // that owner is no longer a member
	Bytes        map[string]int64     // of packs; others are not known
	Jumps        time.Duration        // how far wall clocks are from the truth, either way
	leaseDrivers map[int]*leaseDriver // of nodes, by ID: leases
}

const (
	Detect    = 3 * time.Second
	fetchTime = time.Second
	bootTime  = 4 * time.Second
)

// Epoch is when the machines started, and wallEpoch what clocks showed then.
const Epoch = time.Hour

var wallEpoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

type SimNode struct {
	ID       int
	Key      stmt.Key
	Reg      crdt.Node
	Up       bool // the daemon runs
	Side     int  // nodes of one side reach each other
	Claims   map[plan.Slot]crdt.Claim
	seen     map[stmt.Key]map[plan.Slot]crdt.Claim
	heard    map[stmt.Key]time.Duration
	Vms      map[string]*simVM
	Packs    map[string]time.Duration // complete from then on
	Timers   plan.Timers
	accepted func(stmt.Key) bool
	refuses  func(*appspec.Spec) (string, bool)
	volumes  map[string]bool // VMs that have written to volumes here
}

type simVM struct {
	incarnation string
	restart     uint64
	Run         bool
	at          time.Duration // booted or stopped since
	pack        string
	Boots       int
	leased      bool
	Size        crdt.Resources
	data        bool      // it was ready once, so there is something on its disk
	wall        time.Time // the host's wall clock at that time

	Report func(*plan.VMStatus) // edits its status; may be nil
}

func NewCluster(n int) *Cluster {
	c := &Cluster{
		Tick: 250 * time.Millisecond, Specs: map[string]appspec.Spec{}, Sizes: map[string]map[uint64]crdt.Resources{},
		Fails: map[string]bool{}, Hangs: map[int]bool{}, noted: map[string]string{},
	}
	for i := range n {
		c.Add(i + 1)
	}
	return c
}

func (c *Cluster) Add(id int) *SimNode {
	n := &SimNode{
		ID: id, Key: stmt.Key{byte(id)}, Up: true, Claims: map[plan.Slot]crdt.Claim{},
		seen: map[stmt.Key]map[plan.Slot]crdt.Claim{}, heard: map[stmt.Key]time.Duration{},
		Vms: map[string]*simVM{}, Packs: map[string]time.Duration{}, volumes: map[string]bool{},
	}
	n.Reg = crdt.Node{
		Key: n.Key, Labels: map[string]string{nodelabel.Disks: nodelabel.DisksKept}, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30},
	}
	c.Nodes = append(c.Nodes, n)
	return n
}

// wall returns a node's wall-clock time.
func (c *Cluster) wall(n *SimNode) time.Time {
	jump := c.Jumps
	if (c.steps+n.ID)%2 == 0 {
		jump = -jump
	}
	return wallEpoch.Add(c.Now + jump)
}

func (c *Cluster) Node(id int) *SimNode { return c.Nodes[id-1] }

func (c *Cluster) Name(k stmt.Key) string { return fmt.Sprintf("n%d", k[0]) }

func (c *Cluster) Logf(format string, args ...any) {
	fmt.Fprintf(&c.Log, "%7.2fs  %s\n", c.Now.Seconds(), fmt.Sprintf(format, args...))
}

func (c *Cluster) Ship(id string, replicas int, pack string) {
	s := c.Specs[id]
	s.ID, s.Name, s.Replicas, s.Pack, s.Phase = id, id, replicas, pack, appspec.PhaseRunning
	s.VCPU, s.MemoryBytes, s.DiskBytes, s.Owner = 1, 512<<20, 5<<30, stmt.Key{99}
	c.Sign(s)
	c.Logf("owner ships %s: %d × %s", id, replicas, pack)
}

func (c *Cluster) Change(id, what string, f func(*appspec.Spec)) {
	s, ok := c.Specs[id]
	if !ok {
		return
	}
	f(&s)
	c.Sign(s)
	c.Logf("owner: %s %s", id, what)
}

// Sign publishes a spec to all nodes as the next generation.
func (c *Cluster) Sign(s appspec.Spec) {
	s.Generation++
	c.Specs[s.ID] = s
	if c.Sizes[s.ID] == nil {
		c.Sizes[s.ID] = map[uint64]crdt.Resources{}
	}
	c.Sizes[s.ID][s.Generation] = place.Need(s)
}

func (c *Cluster) Remove(id string) {
	delete(c.Specs, id)
	c.Logf("owner deletes %s", id)
}

// Kill ends the daemon. If vms is true, its VMs die too.
func (c *Cluster) Kill(id int, vms bool) {
	n := c.Node(id)
	if !n.Up {
		return
	}
	n.Up = false
	if vms {
		for _, vm := range n.Vms {
			vm.Run = false
		}
	}
	c.Logf("n%d dies (VMs die: %v)", id, vms)
}

// Start brings a daemon back with its disk: its own claims, what it had heard,
// and its VMs, those that died included.
func (c *Cluster) Start(id int) {
	n := c.Node(id)
	if n.Up {
		return
	}
	n.Up, n.Timers = true, plan.Timers{}
	for k := range n.heard {
		n.heard[k] = c.Now
	}
	c.Logf("n%d starts", id)
}

func (c *Cluster) Split(sides ...[]int) {
	for i, side := range sides {
		for _, id := range side {
			c.Node(id).Side = i
		}
	}
	c.Logf("partition %v", sides)
}

func (c *Cluster) Heal() {
	for _, n := range c.Nodes {
		n.Side = 0
	}
	c.Logf("partition heals")
}

func (c *Cluster) reach(a, b *SimNode) bool { return a.Up && b.Up && a.Side == b.Side }

// Run lets d pass.
func (c *Cluster) Run(d time.Duration) {
	for end := c.Now + d; c.Now < end; {
		c.Now += c.Tick
		c.spread()
		for _, n := range c.Nodes {
			if n.Up {
				c.step(n)
			}
		}
		c.check()
	}
}

// spread gives each node the registers of the nodes that it reaches.
func (c *Cluster) spread() {
	for _, a := range c.Nodes {
		for _, b := range c.Nodes {
			if a != b && c.reach(a, b) {
				a.seen[b.Key] = maps.Clone(b.Claims)
				a.heard[b.Key] = c.Now
				// Registers of third nodes travel through b.
				for k, m := range b.seen {
					if k != a.Key && b.heard[k] > a.heard[k] && a.seen[k] == nil {
						a.seen[k] = maps.Clone(m)
					}
				}
			}
		}
	}
}

func (c *Cluster) World(n *SimNode) world.World {
	w := world.World{Claims: map[string][]crdt.Claim{}, Dead: map[stmt.Key]time.Duration{}, Seen: map[stmt.Key]bool{n.Key: true}}
	w.MayRun = func(s *appspec.Spec, k stmt.Key) bool {
		return len(s.Operators) == 0 || s.Names(k, stmt.Key{}) || slices.Contains(s.Leaving, k)
	}
	w.Ranks = &c.ranks
	w.Quota = func(stmt.Key) (stmt.Quota, bool) {
		if c.Quota == nil {
			return stmt.Quota{}, false
		}
		return *c.Quota, true
	}
	w.Admitted = func(stmt.Key) bool { return !c.OwnerOut }
	w.Device = func(_, k stmt.Key) string { return map[stmt.Key]string{{77}: "ci"}[k] }
	for _, id := range slices.Sorted(maps.Keys(c.Specs)) {
		w.Instances = append(w.Instances, c.Specs[id])
	}
	for _, o := range c.Nodes {
		w.Nodes = append(w.Nodes, o.Reg)
		claims := n.seen[o.Key]
		if o == n {
			claims = n.Claims
		} else if silent := c.Now - n.heard[o.Key]; silent >= Detect {
			w.Dead[o.Key] = Epoch + n.heard[o.Key] + Detect
		} else {
			w.Seen[o.Key] = n.heard[o.Key] > 0
		}
		for _, cl := range claims {
			w.Claims[cl.Instance] = append(w.Claims[cl.Instance], cl)
		}
	}
	for _, cs := range w.Claims {
		slices.SortFunc(cs, func(a, b crdt.Claim) int { return cmp.Or(cmp.Compare(a.Slot, b.Slot), a.Node.Compare(b.Node)) })
	}
	return w
}

func (c *Cluster) status(n *SimNode) map[string]plan.VMStatus {
	out := map[string]plan.VMStatus{}
	for id, vm := range n.Vms {
		s := plan.VMStatus{
			Incarnation: vm.incarnation, Restart: vm.restart, Phase: plan.VMStopped, Accel: "fake",
			StartedAt: vm.wall.Unix(),
		}
		switch {
		case vm.Run && c.Fails[vm.pack]:
			s.Phase, s.Reason = plan.VMFailed, "exit code 1"
		case vm.Run && c.Hangs[n.ID]:
			s.Phase = plan.VMLaunching
		case vm.Run && !c.MayRun(n, id, vm):
			s.Phase, s.Booted, s.Reason = plan.VMUnhealthy, true, "paused"
		case vm.Run && c.Now >= vm.at+bootTime:
			s.Booted = true
			s.Phase, s.Ready, s.ReadyAt = plan.VMRunning, true, int64((vm.at+bootTime)/time.Second)
		case vm.Run:
			s.Phase = plan.VMLaunching
		}
		if vm.Report != nil {
			vm.Report(&s)
		}
		vm.data = vm.data || s.Ready
		s.Leased, s.Size, s.HasData = vm.leased, vm.Size, vm.data
		spec := c.Specs[strings.TrimSuffix(id, id[strings.LastIndex(id, "-"):])]
		n.volumes[id] = n.volumes[id] || s.Ready && world.HasVolumes(&spec)
		s.HasVolumes = n.volumes[id]
		out[id] = s
	}
	return out
}

func (c *Cluster) step(n *SimNode) {
	packs := map[string]plan.PackStatus{}
	for p, at := range n.Packs {
		packs[p] = plan.PackStatus{State: plan.Fetching, Bytes: c.Bytes[p]}
		if c.Now >= at {
			packs[p] = plan.PackStatus{State: plan.Complete, Bytes: c.Bytes[p]}
		}
	}
	in := plan.Input{
		Leases: c.leases(n),
		Now:    Epoch + c.Now, Self: n.Key, World: c.World(n), VMs: c.status(n), Packs: packs,
		Timers: n.Timers, Accepts: n.accepted, Refuses: n.refuses, Hysteresis: c.Hysteresis,
	}
	out := plan.Plan(in)
	if c.steps++; c.steps%16 == 0 {
		if again := plan.Plan(in); fmt.Sprint(again) != fmt.Sprint(out) {
			c.Violate("n%d: Plan is not a function of its input", n.ID)
		}
	}
	if c.steps%8 == 3 {
		c.checkIndex(n, in, out)
	}
	if out.Wake != 0 && out.Wake <= in.Now {
		c.Violate("n%d: wakes at %v, not after %v", n.ID, out.Wake, in.Now)
	}
	n.Timers = out.Timers
	for _, p := range out.Fetch {
		if _, ok := n.Packs[p]; !ok {
			n.Packs[p] = c.Now + fetchTime
		}
	}
	for p := range n.Packs {
		if !slices.Contains(out.Keep, p) {
			delete(n.Packs, p)
		}
	}
	for _, d := range out.Decisions {
		c.Did = append(c.Did, c.Name(n.Key)+" "+d.Text(fmt.Sprintf("%s/%d", d.Instance, d.Slot.Slot), in.Now, c.Name))
	}
	c.syncVMs(n, out.VMs)
	n.Claims = map[plan.Slot]crdt.Claim{}
	for _, cl := range out.Claims {
		n.Claims[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = cl
	}
	c.stepLeases(n, out.Leases)
	c.logClaimChanges(n)
}

// checkIndex checks that planning with an Index gives the same result as without, also if the node
// had confirmed others dead.
func (c *Cluster) checkIndex(n *SimNode, in plan.Input, out plan.Output) {
	again := in
	again.World = again.World.WithIndex(world.World{})
	if got := plan.Plan(again); fmt.Sprint(got) != fmt.Sprint(out) {
		c.Violate("n%d: with an index it decides %v, and not %v", n.ID, got, out)
	}
	own := in
	own.World.IndexFor = n.Key
	own.World = own.World.WithIndex(world.World{})
	got := plan.Plan(own)
	got.Timers = out.Timers // it has none for the instances that it would never run
	if fmt.Sprint(got, world.Interest(own.World, n.Key)) != fmt.Sprint(out, world.Interest(in.World, n.Key)) {
		c.Violate("n%d: with an index of its own it decides %v, and not %v", n.ID, got, out)
	}
	if got, want := world.Interest(again.World, n.Key), world.Interest(in.World, n.Key); !slices.Equal(got, want) {
		c.Violate("n%d: with an index its interest is %v, and not %v", n.ID, got, want)
	}
	if got, want := again.World.Own(n.Key), in.World.Own(n.Key); !slices.EqualFunc(got, want, func(a, b crdt.Claim) bool {
		return a.Instance == b.Instance && a.Slot == b.Slot
	}) {
		c.Violate("n%d: with an index its claims are %v, and not %v", n.ID, got, want)
	}
	if got, want := plan.Isolated(again.World, n.Key, in.VMs), plan.Isolated(in.World, n.Key,
		in.VMs); !slices.EqualFunc(got, want, func(a, b plan.VM) bool { return a == b }) {
		c.Violate("n%d: with an index it leaves %v running when it is alone, and not %v", n.ID, got, want)
	}
}

func (c *Cluster) syncVMs(n *SimNode, want []plan.VM) {
	listed := map[string]bool{}
	for _, w := range want {
		listed[w.ID] = true
		vm := n.Vms[w.ID]
		switch {
		case vm == nil || vm.incarnation != w.Incarnation:
			if w.Keep {
				c.Violate("n%d: keeps %s, which is not there", n.ID, w.ID)
			}
			n.Vms[w.ID] = &simVM{
				incarnation: w.Incarnation, restart: w.Restart, Run: w.Run, at: c.Now, pack: w.Pack, Boots: 1, wall: c.wall(n), leased: w.Leased,
				Size: place.Need(c.Specs[w.Instance]),
			}
		case vm.restart != w.Restart || vm.Run != w.Run:
			vm.restart, vm.Run, vm.at, vm.wall = w.Restart, w.Run, c.Now, c.wall(n)
			vm.Boots++
			if !w.Keep {
				vm.Size = place.Need(c.Specs[w.Instance])
			}
			vm.leased = w.Leased || w.Keep && vm.leased
		}
	}
	for id := range n.Vms {
		if !listed[id] {
			delete(n.Vms, id)
		}
	}
}

func (c *Cluster) logClaimChanges(n *SimNode) {
	now := map[string]string{}
	for s, cl := range n.Claims {
		line := fmt.Sprintf("%s gen=%d pack=%s", cl.Phase, cl.Generation, cl.Pack)
		if cl.Ready {
			line += " ready"
		}
		if cl.Reason != "" {
			reason := cl.Reason
			for _, o := range c.Nodes {
				reason = strings.NewReplacer(o.Key.String(), c.Name(o.Key), o.Key.Short(), c.Name(o.Key)).Replace(reason)
			}
			line += " (" + reason + ")"
		}
		now[fmt.Sprintf("n%d %s/%d", n.ID, s.Instance, s.Slot)] = line
	}
	prefix := fmt.Sprintf("n%d ", n.ID)
	for _, k := range slices.Sorted(maps.Keys(c.noted)) {
		if _, still := now[k]; !still && strings.HasPrefix(k, prefix) {
			c.Logf("%s gone", k)
			delete(c.noted, k)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(now)) {
		if c.noted[k] != now[k] {
			c.Logf("%s %s", k, now[k])
			c.noted[k] = now[k]
		}
	}
}

func (c *Cluster) Violate(format string, args ...any) {
	c.Bad = append(c.Bad, fmt.Sprintf("%v: ", c.Now)+fmt.Sprintf(format, args...))
}

// check checks the invariants that must hold at every moment.
func (c *Cluster) check() {
	for _, n := range c.Nodes {
		active := map[string]int{}
		for s, cl := range n.Claims {
			if cl.Phase != crdt.ClaimDraining {
				active[s.Instance]++
			}
		}
		for id, k := range active {
			if k > 1 {
				c.Violate("n%d holds %d replicas of %s", n.ID, k, id)
			}
		}
	}
}

// Settled checks what must be true once nothing has changed for long enough:
// every slot served by exactly one node, nothing else left anywhere.
func (c *Cluster) Settled() []string {
	var bad []string
	slots := map[plan.Slot][]int{}
	vms, alive := 0, 0
	for _, n := range c.Nodes {
		if !n.Up {
			continue
		}
		if !n.Reg.Draining {
			alive++
		}
		vms += len(n.Vms)
		for s, cl := range n.Claims {
			if want := c.Specs[s.Instance].Phase == appspec.PhaseRunning; cl.Ready == want {
				slots[s] = append(slots[s], n.ID)
			} else {
				bad = append(bad, fmt.Sprintf("n%d %v is %s", n.ID, s, cl.Phase))
			}
			if cl.SpecGeneration != c.Specs[s.Instance].Generation && cl.Ready {
				bad = append(bad, fmt.Sprintf("n%d %v serves generation %d", n.ID, s, cl.SpecGeneration))
			}
		}
	}
	want := 0
	for id, s := range c.Specs {
		if s.Phase == appspec.PhaseStopped {
			continue
		}
		s = *world.ActiveSpec(&s)
		served := 0
		for slot := range s.Replicas {
			if k := len(slots[plan.Slot{Instance: id, Slot: slot}]); k > 1 {
				bad = append(bad, fmt.Sprintf("%s/%d is served by n%v", id, slot, slots[plan.Slot{Instance: id, Slot: slot}]))
			} else {
				served += k
			}
		}
		if served != min(s.Replicas, alive) {
			bad = append(bad, fmt.Sprintf("%s has %d of %d replicas on %d nodes", id, served, s.Replicas, alive))
		}
		want += served
	}
	if len(c.Specs) > 0 && vms != want {
		for _, s := range c.Specs {
			if s.Phase == appspec.PhaseStopped {
				return bad // its disks are kept as VMs
			}
		}
		bad = append(bad, fmt.Sprintf("%d VMs for %d replicas", vms, want))
	}
	return bad
}
