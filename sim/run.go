package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// Result is the outcome of a run.
type Result struct {
	Scenario string        `json:"scenario"`
	Nodes    int           `json:"nodes"`
	Seed     uint64        `json:"seed"`
	Steps    int           `json:"steps"` // of the schedule
	Only     []int         `json:"only,omitempty"`
	Events   uint64        `json:"events"`
	Virtual  time.Duration `json:"virtualNanoseconds"`
	Hash     string        `json:"hash"`          // of every event
	Cut      bool          `json:"cut,omitempty"` // stopped early, without the final checks
	Notes    []string      `json:"notes"`
	// Metrics summarises the run, and Recording lists what happened.
	Metrics   record.Metrics    `json:"metrics"`
	Recording *record.Recording `json:"-"`
	Bad       []des.Broken      `json:"bad"` // invariants that did not hold
	mutant    des.Mutant
}

// Replay returns the command that repeats the run.
func (r *Result) Replay() string {
	cmd := fmt.Sprintf("form sim replay %s --nodes %d --seed %d", r.Scenario, r.Nodes, r.Seed)
	if r.Only != nil {
		cmd += " --only " + cmp.Or(strings.Trim(strings.ReplaceAll(fmt.Sprint(r.Only), " ", ","), "[]"), "none")
	}
	return cmd
}

// Broke reports whether the run violated an invariant.
func (r *Result) Broke(of des.Invariant) bool {
	return slices.ContainsFunc(r.Bad, func(b des.Broken) bool { return b.Of == of })
}

// Refuses returns an error if the tier des cannot carry out a plan.
func Refuses(p *scenario.Plan) error {
	if p.Workload.Confidential > 0 || p.Expect.Keys > 0 {
		return fmt.Errorf("scenario %s: the des tier cannot run a confidential instance", p.Name)
	}
	if p.Workload.Site || p.Expect.Served > 0 || p.Expect.Truthful > 0 {
		return fmt.Errorf("scenario %s: the des tier cannot run a site", p.Name)
	}
	for _, s := range p.Steps {
		if actions[s.Do] == nil {
			return fmt.Errorf("scenario %s: the des tier cannot do: %s", p.Name, s.Do)
		} else if s.Do == "loss" && s.Node != "" {
			return fmt.Errorf("scenario %s: the des tier cannot do: loss at one node", p.Name)
		}
	}
	return nil
}

// Run carries out a plan that Refuses accepts, with a mutant unless that is empty. If ctx ends, the
// result covers the run up to then.
func Run(ctx context.Context, p *scenario.Plan, mutant des.Mutant) *Result {
	return runUntil(ctx, p, mutant, "")
}

// runUntil is Run, but stops when the given invariant breaks. For SameHash it runs the plan twice.
func runUntil(ctx context.Context, p *scenario.Plan, mutant des.Mutant, broken des.Invariant) *Result {
	if broken == SameHash {
		r, again := Run(ctx, p, mutant), Run(ctx, p, mutant)
		if !again.Cut {
			r.Compare(again)
		}
		return r
	}
	o := newObserver()
	cfg := des.Config{
		Seed: p.Seed, Nodes: p.Nodes, Drift: p.Drift, Domains: p.Domains, Mutant: mutant, Watch: o, KeepsCopies: p.Workload.Replicate != "",
		Copies: slices.ContainsFunc(p.Steps, func(s scenario.Step) bool { return s.Do == "clone" }),
		Cut:    func() bool { return ctx.Err() != nil },
		Net:    des.NetConfig{Regions: p.Network.Regions, Loss: p.Network.Loss, Duplicate: p.Network.Duplicate, Damage: p.Network.Damage},
	}
	r := &run{
		observer: o,
		Sim:      des.New(cfg), plan: p, until: broken, names: map[string]string{}, exposed: map[string]bool{}, gone: map[string]bool{}, deleted: map[string]bool{},
		res: &Result{Scenario: p.Name, Nodes: p.Nodes, Seed: p.Seed, Steps: len(p.Steps), Notes: []string{}, Bad: []des.Broken{}, mutant: mutant},
	}
	o.run = r
	r.playSchedule()
	r.res.Events, r.res.Virtual, r.res.Hash, r.res.Cut = r.Events(), r.Now(), r.Hash(), r.Stopped()
	r.res.Bad = append(r.res.Bad, r.Bad...)
	slices.SortStableFunc(r.res.Bad, func(a, b des.Broken) int { return int(a.At - b.At) })
	r.res.Metrics = o.currentMetrics()
	r.res.Notes = append(r.res.Metrics.Words(nil), r.res.Notes...)
	if r.res.Cut {
		r.addNote("stopped early after %v; the rest of the scenario was not checked", r.Now())
	}
	r.res.Recording = o.finishRecording()
	return r.res
}

// run is one run of a scenario in the discrete-event tier.
type run struct {
	*des.Sim
	plan     *scenario.Plan
	observer *observer
	until    des.Invariant // the run ends when this breaks; "": none
	res      *Result
	names    map[string]string // instance IDs, by the names in steps
	exposed  map[string]bool   // instances that liars may run
	gone     map[string]bool   // instances that an owner tried to delete
	deleted  map[string]bool   // those whose deletion was acknowledged

	before         map[plan.Slot][]int // the placement at the first fault
	disturbed      []int               // nodes that a fault has hit
	smaller        []int               // the smaller side of the current split, or nil
	peak           int                 // the highest takeover peak reported so far
	lastStepAt     time.Duration       // time of the last step
	graphCheckedAt time.Duration       // time of the last connectivity check
	picked         int                 // the current step's node; -1: none
}

func (r *run) addNote(format string, args ...any) {
	r.res.Notes = append(r.res.Notes, fmt.Sprintf(format, args...))
}

func (r *run) reportBroken(of des.Invariant, format string, args ...any) {
	if len(r.res.Bad) < 100 {
		r.res.Bad = append(r.res.Bad, des.Broken{Of: of, At: r.Now(), What: fmt.Sprintf(format, args...)})
	}
}

func (r *run) playSchedule() {
	w := r.plan.Workload
	r.Absent(r.plan.Newcomers...)
	r.Boot(des.Workload{
		Instances: w.Instances.Of(r.plan.Nodes), Replicas: w.Replicas, Partition: w.Partition, Voters: w.Voters, Replicate: w.Replicate,
		VCPU: w.VCPU, Memory: w.MemoryMiB << 20,
	})
	if w.Changes.Max > 0 {
		r.Do(w.After, func() { r.Changes(w.Changes.Max) })
	}
	for _, s := range r.plan.Steps {
		r.advanceTime(s.At - r.Now())
		if r.isOver() {
			return
		}
		if isFault(s.Do) && r.before == nil {
			r.before = r.Placement()
		}
		r.picked = -1
		if r.res.mutant != NothingDone {
			actions[s.Do](r, s, chance.Stream(s.Draw))
		}
		r.observer.recordStep(s, r.picked)
		r.lastStepAt = r.Now()
	}
	r.advanceTime(r.plan.End - r.Now())
	if !r.isOver() {
		r.endRun()
	}
}

// advanceTime lets d pass, and checks the invariants every second.
func (r *run) advanceTime(d time.Duration) {
	for d > 0 && !r.isOver() {
		step := min(d, time.Second)
		r.Run(step)
		d -= step
		r.observer.sampleTraffic()
		r.checkDuringRun()
	}
}

// isOver reports whether the run was stopped, or has broken the invariant r.until.
func (r *run) isOver() bool {
	is := func(b des.Broken) bool { return b.Of == r.until }
	return r.Stopped() || r.until != "" && (slices.ContainsFunc(r.Bad, is) || slices.ContainsFunc(r.res.Bad, is))
}

// endRun ends all faults if the scenario asks for that, and checks the final expectations.
func (r *run) endRun() {
	r.Rest()
	if r.plan.Calm {
		r.Heal()
		for _, i := range r.Clogged() {
			r.Unclog(i)
		}
		r.Loss(r.plan.Network.Loss)
		for i := range r.Nodes() {
			r.Start(i)
		}
		r.smaller = nil
	}
	r.lastStepAt = r.Now()
	r.awaitSettled()
	if !r.isOver() {
		r.checkAtEnd()
	}
}

// awaitSettled waits until all nodes agree and every replica runs once.
func (r *run) awaitSettled() {
	limit := r.plan.Expect.Settle
	if limit == 0 {
		return
	}
	r.awaitAgreement()
	took := r.Now() - r.lastStepAt
	ok := func() bool { return r.Converged() && len(r.UnservedBut(r.exposed)) == 0 }
	for !ok() && took < limit && !r.isOver() {
		r.advanceTime(time.Second)
		took += time.Second
	}
	if r.Stopped() {
		return
	}
	r.CheckUnknown()
	if r.Converged() {
		r.CheckEqualViews()
		r.CheckAcknowledged()
	}
	if !ok() {
		r.reportBroken(Settles, "not settled %v after the last step: nodes agree: %v; wrong replicas: %v", took, r.Converged(), r.UnservedBut(r.exposed))
		return
	}
	r.addNote("settled %v after the last step", took)
}

// awaitAgreement waits until all nodes agree, and fails if that takes too long.
func (r *run) awaitAgreement() {
	limit := r.plan.Expect.Agree
	if limit == 0 {
		return
	}
	for !r.Converged() && r.Now()-r.lastStepAt < limit && !r.isOver() {
		r.advanceTime(time.Second)
	}
	if r.Stopped() {
		return
	}
	if !r.Converged() {
		r.reportBroken(Agrees, "the nodes still disagree %v after the last step", limit)
		return
	}
	r.addNote("all agreed %v after the last step", r.Now()-r.lastStepAt)
}

func (r *run) pickNode(s scenario.Step, rng *rand.Rand) (int, bool) {
	i, ok := r.drawNode(s, rng)
	if ok {
		r.picked = i
	}
	return i, ok
}

func (r *run) drawNode(s scenario.Step, rng *rand.Rand) (int, bool) {
	if n, ok := s.Node.Number(); ok {
		return n, true
	}
	var from []int
	switch s.Node {
	case scenario.Up:
		from = r.Reachable()
	case scenario.Down:
		from = r.nodesWhere(func(i int) bool { return !r.Up(i) && !r.Gone(i) && !r.Awaited(i) })
	case scenario.Clogged:
		from = r.Clogged()
	case scenario.Drained:
		from = r.nodesWhere(r.Draining)
	case scenario.Honest, "":
		from = r.Honest()
	case scenario.Running:
		if rng.IntN(4) > 0 {
			from = r.servingNodes()
		}
	case scenario.Serving:
		from = r.servingNodes()
	}
	if s.Node == scenario.Any || s.Node == scenario.Running && len(from) == 0 {
		return rng.IntN(r.Nodes()), true
	}
	if len(from) == 0 {
		return 0, false
	}
	return from[rng.IntN(len(from))], true
}

func (r *run) nodesWhere(is func(int) bool) (out []int) {
	for i := range r.Nodes() {
		if is(i) {
			out = append(out, i)
		}
	}
	return out
}

// servingNodes returns the honest nodes that run replicas, once for each replica.
func (r *run) servingNodes() (on []int) {
	honest := r.Honest()
	for _, nodes := range r.Placement() { // any order: sorted below
		on = append(on, lists.Filter(nodes, func(i int) bool { return slices.Contains(honest, i) })...)
	}
	slices.Sort(on)
	return on
}

// allInstances returns the instances of all owners.
func (r *run) allInstances() (all []appspec.Spec) {
	for owner := range r.Owners() {
		all = append(all, r.Instances(owner)...)
	}
	return all
}

// pickInstance returns the instance that a step names, or a random one of its owner.
func (r *run) pickInstance(s scenario.Step, rng *rand.Rand) (appspec.Spec, bool) {
	mine := lists.Filter(r.Instances(s.Owner), func(spec appspec.Spec) bool { return s.Name == "" || r.names[s.Name] == spec.ID })
	if len(mine) == 0 {
		return appspec.Spec{}, false
	}
	return mine[rng.IntN(len(mine))], true
}
