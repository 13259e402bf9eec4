package proc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/scenario"
)

// action carries out a step. A step that finds no suitable node does nothing.
type action func(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error

// actions has an entry for each of verbs.
var actions = map[string]action{
	"bounce": atNode(func(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
		r.doAfter(s.For, func(context.Context) error { return r.startNode(n) })
		return r.crashNode(n, s.Kind)
	}),
	"change":     restartInstance,
	"clock-jump": atNode(moveClock),
	"crash":      atNode(func(r *run, n *node, s scenario.Step, _ *rand.Rand) error { return r.crashNode(n, s.Kind) }),
	"cut": atNode(func(r *run, n *node, s scenario.Step, rng *rand.Rand) error {
		for o := range r.nodes {
			if o != n.i && rng.Float64() < shareOf(s) {
				r.cuts[[2]int{n.i, o}] = true
			}
		}
		r.seen["cut"]++
		return nil
	}),
	"delete":      deleteInstance,
	"disk-errors": breakDisk(diskFails),
	"disk-full":   breakDisk(diskIsFull),
	"disk-hang":   breakDisk(diskHangs),
	"drain":       drainAction(true),
	"heal":        func(_ context.Context, r *run, _ scenario.Step, _ *rand.Rand) error { r.healNetwork(); return nil },
	"isolate": atNode(func(r *run, n *node, _ scenario.Step, _ *rand.Rand) error {
		r.splitOff([]int{n.i})
		return nil
	}),
	"kill": atNode(func(r *run, n *node, _ scenario.Step, _ *rand.Rand) error {
		n.gone = true
		r.seen["kill"]++
		return n.powerOff()
	}),
	"loss":      setLoss,
	"partition": partitionSwarm,
	"reinstall": atNode(reinstallNode),
	"scale":     scaleInstance,
	"ship":      shipInstance,
	"slow": atNode(func(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
		r.seen["slow"]++
		r.h.wire.setExtraDelay(n.i, s.By)
		r.doAfter(s.For, func(context.Context) error { r.h.wire.setExtraDelay(n.i, 0); return nil })
		return nil
	}),
	"stall":   atNode(pauseAction("stall", (*node).setStopped)),
	"start":   atNode(func(r *run, n *node, _ scenario.Step, _ *rand.Rand) error { return r.startNode(n) }),
	"suspend": atNode(pauseAction("suspend", (*node).setFrozen)),
	"undrain": drainAction(false),
}

func atNode(do func(r *run, n *node, s scenario.Step, rng *rand.Rand) error) action {
	return func(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
		n := r.pickNode(ctx, s, rng)
		if n == nil || n.gone {
			return nil
		}
		r.Note("%7.1f s  %s n%d%s", r.now().Seconds(), s.Do, n.i, forText(s.For))
		return do(r, n, s, rng)
	}
}

func forText(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return fmt.Sprintf(" for %v", d.Round(time.Millisecond))
}

func (r *run) pickNode(ctx context.Context, s scenario.Step, rng *rand.Rand) *node {
	n := r.drawNode(ctx, s, rng)
	if n != nil {
		r.observed.picked = n.i
	}
	return n
}

func (r *run) drawNode(ctx context.Context, s scenario.Step, rng *rand.Rand) *node {
	if i, ok := s.Node.Number(); ok {
		if i >= len(r.nodes) {
			return nil
		}
		return r.nodes[i]
	}
	is := func(*node) bool { return true }
	switch s.Node {
	case scenario.Up, scenario.Honest, "":
		is = (*node).isUp
	case scenario.Down:
		is = func(n *node) bool { return n.cmd == nil && !n.gone }
	case scenario.Running, scenario.Serving:
		if s.Node == scenario.Serving || rng.IntN(4) > 0 {
			if on := r.servingNodes(ctx); len(on) > 0 || s.Node == scenario.Serving {
				is = func(n *node) bool { return slices.Contains(on, n.key) }
			}
		}
	}
	from := lists.Filter(r.nodes, is)
	if len(from) == 0 {
		return nil
	}
	return from[rng.IntN(len(from))]
}

// servingNodes returns the nodes that run replicas, according to the first daemon that answers.
func (r *run) servingNodes(ctx context.Context) (on []stmt.Key) {
	for _, n := range r.nodes {
		if !n.isUp() {
			continue
		}
		all, err := get[[]instance](ctx, n.client, "/v1/instances")
		if err != nil {
			continue // its disk may be full, or it may be dying
		}
		for _, i := range all {
			for _, rep := range i.Replicas {
				on = append(on, rep.Node)
			}
		}
		return on
	}
	return nil
}

// crashNode kills a daemon or, with kind "machine", all processes of its node.
func (r *run) crashNode(n *node, kind string) (err error) {
	if n.cmd != nil {
		r.seen["crash"]++
	}
	if kind == "machine" {
		n.survivingVMs = nil
		return n.powerOff()
	}
	if n.survivingVMs, err = n.vmProcesses(); err != nil {
		return err
	}
	return n.killDaemon()
}

func (r *run) checkVMsSurvived(n *node) error {
	there, err := n.vmProcesses()
	for _, pid := range n.survivingVMs {
		if !slices.Contains(there, pid) {
			r.reportBroken(MachinesStay, "n%d: the VM with process %d ended with its daemon", n.i, pid)
		}
	}
	if len(n.survivingVMs) > 0 {
		r.seen["a machine outlived its daemon"]++
	}
	n.survivingVMs = nil
	return err
}

func pauseAction(word string, do func(n *node, on bool) error) func(*run, *node, scenario.Step, *rand.Rand) error {
	return func(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
		if n.cmd == nil || n.stopped {
			return nil
		}
		r.seen[word]++
		daemon := n.cmd
		r.doAfter(s.For, func(context.Context) error {
			if n.cmd != daemon {
				return nil // a new daemon, which is not stopped
			}
			return r.wakeNode(n)
		})
		return do(n, true)
	}
}

// moveClock restarts a daemon with another time, because all processes of a host share its real clock.
func moveClock(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
	n.clockOffset += s.By
	n.env = append(n.env, ClockVariable+"="+n.clockOffset.String()) // the last value counts
	if n.cmd == nil {
		return nil
	}
	err := r.crashNode(n, "")
	n.cmd = nil
	return errors.Join(err, r.startNode(n))
}

// setLoss sets the loss of one node, or of the whole network.
func setLoss(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	if s.Node != "" {
		return atNode(func(_ *run, n *node, _ scenario.Step, _ *rand.Rand) error { n.loss = s.Share; return nil })(ctx, r, s, rng)
	}
	r.setCommonLoss(s.Share)
	return nil
}

func (r *run) setCommonLoss(share float64) {
	r.loss = share
	for _, n := range r.nodes {
		n.loss = 0
	}
}

func drainAction(on bool) action {
	type drain struct {
		Draining bool `json:"draining"`
	}
	return func(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
		if n := r.pickNode(ctx, s, rng); n != nil && n.isUp() {
			if _, err := post[drain](ctx, n.client, "/v1/node/drain", drain{on}); err != nil {
				r.noteRefusal(s, n, err)
			} else {
				n.isDraining = on
			}
		}
		return nil
	}
}

const defaultShare = 0.5

func shareOf(s scenario.Step) float64 { return cmp.Or(s.Share, defaultShare) }

func partitionSwarm(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	away := rng.Perm(len(r.nodes))[:max(1, int(shareOf(s)*float64(len(r.nodes))))]
	if s.Node != "" {
		if n := r.pickNode(ctx, s, rng); n != nil && !slices.Contains(away, n.i) {
			away = append(away, n.i)
		}
	}
	r.splitOff(away)
	return nil
}

// splitOff cuts the given nodes off from the others, replacing any earlier split.
func (r *run) splitOff(away []int) {
	clear(r.cuts)
	for i := range r.nodes {
		for o := range r.nodes {
			if slices.Contains(away, i) != slices.Contains(away, o) {
				r.cuts[[2]int{i, o}] = true
			}
		}
	}
	slices.Sort(away)
	r.observed.away = away
	r.Note("%7.1f s  split: %v from the others", r.now().Seconds(), away)
	r.seen["partition"]++
}

func (r *run) healNetwork() {
	clear(r.cuts)
	r.observed.away = nil
	r.seen["heal"]++
}

func (r *run) ownerAt(n int) *owner {
	for len(r.owners) <= n {
		r.owners = append(r.owners, newOwner(r.Plan.Seed, len(r.owners)))
	}
	return r.owners[n]
}

func (r *run) noteRefusal(s scenario.Step, n *node, err error) {
	r.res.Unanswered++
	r.Note("%7.1f s  %s at n%d was not acknowledged: %v", r.now().Seconds(), s.Do, n.i, err)
}

// shipThrough makes an owner ship an instance through a node, and records it once it is acknowledged.
func (r *run) shipThrough(ctx context.Context, o *owner, n *node, spec appspec.Spec) error {
	var id string
	err := o.signAndSubmit(ctx, n.client, r.network, func(au *crdt.Author) (raws [][]byte, err error) {
		id, raws, err = au.Create(spec)
		return raws, err
	})
	if err == nil {
		o.named[spec.Name] = id
		r.leased[id] = spec.Partition == appspec.PartitionFence
	}
	return err
}

func shipInstance(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	n := r.pickNode(ctx, s, rng)
	if n == nil || !n.isUp() {
		return nil
	}
	spec := r.newSpec(cmp.Or(s.Name, fmt.Sprint("new-", s.N)), cmp.Or(s.Replicas, 1+rng.IntN(maxDrawnReplicas)), s.Partition, rng)
	if err := r.shipThrough(ctx, r.ownerAt(s.Owner), n, spec); err != nil {
		r.noteRefusal(s, n, err)
	}
	return nil
}

func (r *run) newSpec(name string, replicas int, contract string, rng *rand.Rand) appspec.Spec {
	out := appspec.Spec{
		Name: name, Replicas: replicas,
		Pack: r.pack, Partition: contract, VCPU: 1, MemoryBytes: cmp.Or(r.Plan.Workload.MemoryMiB<<20, 256<<20), DiskBytes: 1 << 30,
		Phase: appspec.PhaseRunning,
	}
	if contract == appspec.PartitionStopMinority || contract == appspec.PartitionFence {
		for _, i := range rng.Perm(len(r.nodes))[:cmp.Or(r.Plan.Workload.Voters, 3)] {
			out.Voters = append(out.Voters, r.nodes[i].key)
		}
	}
	return out
}

func restartInstance(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	return r.changeInstance(ctx, s, rng, func(spec *appspec.Spec) { spec.Restart++ })
}

func scaleInstance(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	replicas := cmp.Or(s.Replicas, 1+rng.IntN(maxDrawnReplicas))
	return r.changeInstance(ctx, s, rng, func(spec *appspec.Spec) { spec.Replicas = replicas })
}

// pickInstance returns the instance that a step names, or a random one of the owner's that the node
// knows. It returns "" if there is none.
func (r *run) pickInstance(s scenario.Step, au *crdt.Author, rng *rand.Rand) string {
	mine := lists.Filter(au.Instances(), func(spec appspec.Spec) bool { return s.Name == "" || r.ownerAt(s.Owner).named[s.Name] == spec.ID })
	if len(mine) == 0 {
		return ""
	}
	return mine[rng.IntN(len(mine))].ID
}

// atInstance makes an owner sign and submit statements about the instance that a step picks.
func (r *run) atInstance(ctx context.Context, s scenario.Step, rng *rand.Rand, sign func(au *crdt.Author, id string) ([][]byte, error)) error {
	if n := r.pickNode(ctx, s, rng); n != nil && n.isUp() {
		err := r.ownerAt(s.Owner).signAndSubmit(ctx, n.client, r.network, func(au *crdt.Author) ([][]byte, error) {
			id := r.pickInstance(s, au, rng)
			if id == "" {
				return nil, nil
			}
			return sign(au, id)
		})
		if err != nil {
			r.noteRefusal(s, n, err)
		}
	}
	return nil
}

func (r *run) changeInstance(ctx context.Context, s scenario.Step, rng *rand.Rand, do func(*appspec.Spec)) error {
	return r.atInstance(ctx, s, rng, func(au *crdt.Author, id string) ([][]byte, error) { return au.Set(id, do) })
}

func deleteInstance(ctx context.Context, r *run, s scenario.Step, rng *rand.Rand) error {
	return r.atInstance(ctx, s, rng, func(au *crdt.Author, id string) ([][]byte, error) {
		r.ownerAt(s.Owner).ended[id] = true
		return au.Delete(id)
	})
}

// shipWorkload makes the first owner ship the initial instances, and waits until they run.
func (r *run) shipWorkload(ctx context.Context) error {
	w := r.Plan.Workload
	rng := chance.Stream(r.Plan.Seed, useVoters)
	o := r.ownerAt(0)
	for k := range w.Instances.Of(len(r.nodes)) {
		spec := r.newSpec(fmt.Sprint("app-", k), w.Replicas, w.Partition, rng)
		if err := r.shipThrough(ctx, o, r.nodes[k%len(r.nodes)], spec); err != nil {
			return err
		}
	}
	if w.Site {
		return r.openSite(ctx)
	}
	ok, why, err := r.pollUntil(ctx, r.startLimit(), r.isSettled)
	if err == nil && !ok {
		err = fmt.Errorf("the initial instances do not run after %v: %s", r.startLimit(), why)
	}
	return err
}

// startLimit is how long an instance may need to run.
func (r *run) startLimit() time.Duration {
	if r.Base != "" {
		return bootLimit
	}
	return calmLimit
}
