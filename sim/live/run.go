package live

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// run is one run of a scenario over real hosts.
type run struct {
	*Swarm
	ctx          context.Context // its end cuts the run short
	plan         *scenario.Plan
	res          *Result
	rng          *rand.Rand
	picked       int           // the current step's node; -1: none
	beganAt      time.Duration // when the schedule began
	gone         map[int]bool  // for good
	names        []string      // IDs of the shipped instances
	due          []scheduledAction
	nextChangeAt time.Duration // when an owner next changes something
	spread       []*trackedChange
	rec          record.Looker
	keyFaults    int // how many of the fleet's faults are reported
}

type scheduledAction struct {
	at time.Duration
	do func() error
}

// resolution is the interval at which the swarm is observed.
const resolution = 50 * time.Millisecond

// meetLimit is how long the nodes may take to converge before the schedule begins.
const meetLimit = 2 * time.Minute

func (r *run) addNote(format string, args ...any) {
	r.res.Notes = append(r.res.Notes, fmt.Sprintf(format, args...))
}

func (r *run) reportBroken(of des.Invariant, format string, args ...any) {
	r.res.Bad = append(r.res.Bad, des.Broken{Of: of, At: r.Now() - r.beganAt, What: fmt.Sprintf(format, args...)})
}

// playSchedule carries out the run from start to end. It returns an error if a step failed.
func (r *run) playSchedule() error {
	if err := r.startSwarm(); err != nil {
		return err
	}
	for _, s := range r.plan.Steps {
		if err := r.advanceTime(r.beganAt + s.At - r.Now()); err != nil {
			return err
		}
		r.picked = -1
		if err := steps[s.Do](r, s, chance.Stream(s.Draw)); err != nil {
			return fmt.Errorf("step %v: %w", s, err)
		}
		r.rec.Add(record.Line{At: r.nowMicros(), Step: &record.Step{N: s.N, Text: s.String(), Node: r.picked}})
		r.recordChanges()
	}
	if err := r.advanceTime(r.beganAt + r.plan.End - r.Now()); err != nil {
		return err
	}
	if r.plan.Calm {
		if err := r.endFaults(); err != nil {
			return err
		}
	}
	r.nextChangeAt = 0
	if err := r.awaitSettled(); err != nil {
		return err
	}
	if r.fleet != nil {
		if err := r.checkKeys(); err != nil {
			return err
		}
	}
	r.checkAtEnd()
	return nil
}

// startSwarm starts the initial nodes, and ships the workload.
func (r *run) startSwarm() error {
	first := slices.DeleteFunc(r.allNodes(), func(i int) bool { return r.isAwaited(i) })
	for _, i := range first {
		if err := r.Start(0, i); err != nil {
			return err
		}
		if err := r.advanceTime(100 * time.Millisecond); err != nil {
			return err
		}
	}
	if err := r.awaitConvergence(); err != nil {
		return err
	}
	w := r.plan.Workload
	for k := range w.Instances.Of(r.plan.Nodes) {
		if err := r.shipInstance(first[k%len(first)], fmt.Sprint("app-", k), w.Replicas); err != nil {
			return err
		}
	}
	if err := r.awaitConvergence(); err != nil {
		return err
	}
	if r.fleet != nil {
		if err := r.shipConfidential(); err != nil {
			return err
		}
	}
	r.beganAt, r.spread, r.rec = r.Now(), nil, record.Looker{} // the set-up is not part of the scenario
	r.rec.Begin(r.sentByClass())
	r.recordChanges()
	r.setLoss(r.plan.Network.Loss)
	if w.Changes.Max > 0 {
		r.nextChangeAt = r.beganAt + w.After + r.drawChangeInterval()
	}
	return nil
}

func (r *run) awaitConvergence() error {
	for limit := r.Now() + meetLimit; !r.Converged(); {
		if r.Now() >= limit {
			return fmt.Errorf("the nodes still disagree after %v without faults", meetLimit)
		}
		if err := r.advanceTime(time.Second); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) isAwaited(i int) bool {
	return slices.Contains(r.plan.Newcomers, i) && r.nodes[i].lives == 0
}

// setLoss sets the packet loss. Damaged packets count as lost, because QUIC drops them.
func (r *run) setLoss(share float64) {
	r.Lossy(min(1, share+r.plan.Network.Damage), r.plan.Network.Duplicate)
}

func (r *run) drawChangeInterval() time.Duration {
	return time.Duration(r.rng.ExpFloat64() * float64(r.plan.Workload.Changes.Max))
}

func (r *run) doAfter(d time.Duration, do func() error) {
	r.due = append(r.due, scheduledAction{r.Now() + d, do})
}

func (r *run) startAfter(d time.Duration, i int) {
	r.doAfter(d, func() error { return r.startUnlessGone(i) })
}

func (r *run) startUnlessGone(i int) error {
	if r.gone[i] {
		return nil
	}
	return r.Start(0, i)
}

// advanceTime lets d pass, and does what is due meanwhile.
func (r *run) advanceTime(d time.Duration) error {
	for end := r.Now() + d; r.Now() < end; {
		if err := r.ctx.Err(); err != nil {
			return err
		}
		r.Run(min(resolution, end-r.Now()))
		r.observeSwarm()
		ready := slices.DeleteFunc(slices.Clone(r.due), func(e scheduledAction) bool { return e.at > r.Now() })
		r.due = slices.DeleteFunc(r.due, func(e scheduledAction) bool { return e.at <= r.Now() })
		for _, e := range ready {
			if err := e.do(); err != nil {
				return err
			}
		}
		if r.nextChangeAt > 0 && r.Now() >= r.nextChangeAt {
			r.nextChangeAt = r.Now() + r.drawChangeInterval()
			if err := r.restartInstance(scenario.Step{}, r.rng); err != nil {
				return err
			}
		}
	}
	return nil
}

// observeSwarm records the changes that have reached all nodes, and all else that changed.
func (r *run) observeSwarm() {
	r.spread = slices.DeleteFunc(r.spread, func(c *trackedChange) bool {
		done := r.hasReachedAll(c)
		if done {
			r.rec.Spread(r.nowMicros(), c.Statement, false)
		}
		return done
	})
	r.recordChanges()
}

func (r *run) endFaults() error {
	r.Heal()
	for _, i := range r.Clogged() {
		r.Unclog(i)
	}
	r.setLoss(r.plan.Network.Loss)
	for i := range r.Nodes() {
		if err := r.startUnlessGone(i); err != nil {
			return err
		}
	}
	return nil
}

// awaitSettled waits until all nodes agree.
func (r *run) awaitSettled() error {
	limit := r.plan.Expect.Settle
	if limit == 0 {
		return nil
	}
	began := r.Now()
	for agreed := false; !agreed && r.Now()-began < limit; agreed = r.Converged() {
		if err := r.advanceTime(time.Second); err != nil { // a node that just started has statements to publish
			return err
		}
	}
	if !r.Converged() {
		r.reportBroken(settles, "the nodes still disagree %v after the last step", limit)
		return nil
	}
	r.addNote("all agree %v after the last step", r.Now()-began)
	for _, err := range []error{r.UnequalViews(), r.Unacknowledged()} {
		if err != nil {
			r.reportBroken(settles, "%v", err)
		}
	}
	return nil
}

func (r *run) checkAtEnd() {
	e := r.plan.Expect
	if c := r.currentMetrics().Convergence; e.Delivery > 0 && c.Count == 0 {
		r.reportBroken(delivers, "no statement reached all nodes, so nothing was measured")
	} else if e.Delivery > 0 && c.P99.Duration() > e.Delivery+resolution {
		r.reportBroken(delivers, "statements reach all nodes in %v (p99); the limit is %v", c.P99.Duration(), e.Delivery)
	}
	for _, w := range r.plan.Sometimes {
		if r.Seen[w] == 0 {
			r.reportBroken(sometimes, "never happened: %s", w)
		}
	}
	t := r.Traffic()
	r.addNote("%d packets, %d MB, %d packets lost", t.Packets, t.Bytes>>20, t.Lost)
	if Ignores(e) {
		r.addNote("not checked in tier %s: expectations about replicas, death detection and message counts", Tier)
	}
}

// atNode picks the node for a step. A step that finds none does nothing.
func atNode(do func(r *run, i int, s scenario.Step, rng *rand.Rand) error) func(*run, scenario.Step, *rand.Rand) error {
	return func(r *run, s scenario.Step, rng *rand.Rand) error {
		from := r.Up()
		switch s.Node {
		case scenario.Any:
			from = r.allNodes()
		case scenario.Down:
			from = slices.DeleteFunc(r.allNodes(), func(i int) bool { return r.nodes[i].up || r.gone[i] || r.isAwaited(i) })
		case scenario.Clogged:
			from = r.Clogged()
		case scenario.Honest:
			from = slices.DeleteFunc(from, func(i int) bool { return slices.Contains(r.plan.Liars, i) })
		case scenario.Serving:
			from = r.fleet.Serving()
		}
		if n, ok := s.Node.Number(); ok {
			from = []int{n}
		}
		if len(from) == 0 {
			return nil
		}
		r.picked = from[rng.IntN(len(from))]
		return do(r, r.picked, s, rng)
	}
}

func (r *run) splitOff(away []int) {
	r.Partition(slices.DeleteFunc(r.allNodes(), func(i int) bool { return slices.Contains(away, i) }), away)
}

func (r *run) cutLinks(i int, s scenario.Step, rng *rand.Rand) error {
	for o := range r.Nodes() {
		if o != i && rng.Float64() < cmp.Or(s.Share, 0.5) {
			r.Cut(i, o)
		}
	}
	return nil
}

func (r *run) joinNewcomers(s scenario.Step, rng *rand.Rand) error {
	waiting := slices.DeleteFunc(r.allNodes(), func(i int) bool { return !r.isAwaited(i) })
	n := len(waiting)
	if s.Share > 0 {
		n = min(n, max(1, int(s.Share*float64(r.Nodes()))))
	}
	for _, k := range rng.Perm(len(waiting))[:n] {
		if err := r.Start(0, waiting[k]); err != nil {
			return err
		}
		r.Seen["join"]++
	}
	return nil
}

func (r *run) shipInstance(i int, name string, replicas int) error {
	if !r.nodes[i].up {
		return nil
	}
	n := len(r.names)
	id, err := r.Ship(i, appspec.Spec{
		Name: cmp.Or(name, fmt.Sprint("new-", n)), Replicas: max(1, replicas),
		Pack:  des.PackName(n + 1),
		Phase: appspec.PhaseRunning,
	})
	if err != nil {
		return err
	}
	r.names = append(r.names, id)
	r.trackChange(i, id, 0)
	return nil
}

// restartInstance makes the owner restart a random instance through a random node, if that node
// knows the instance.
func (r *run) restartInstance(_ scenario.Step, rng *rand.Rand) error {
	up := r.Up()
	if len(up) == 0 || len(r.names) == 0 {
		return nil
	}
	i, id := up[rng.IntN(len(up))], r.names[rng.IntN(len(r.names))]
	if _, known := r.nodes[i].state.View().Instance(id); !known {
		return nil
	}
	var restart uint64
	if err := r.Set(i, id, func(s *appspec.Spec) { s.Restart++; restart = s.Restart }); err != nil {
		return err
	}
	r.trackChange(i, id, restart)
	r.Seen["an owner changed something"]++
	return nil
}
