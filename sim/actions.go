package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/scenario"
)

// action carries out a step. A step that finds no suitable node does nothing.
type action func(r *run, s scenario.Step, rng *rand.Rand)

// Mutants that affect the steps of a scenario.
const (
	// OpenToAll ships instances without the operators list that the scenario asks for.
	OpenToAll des.Mutant = "open-to-all"
	// NothingDone skips every step.
	NothingDone des.Mutant = "nothing-done"
)

// ownerVerbs are the verbs of owners' ordinary work. All other verbs are faults.
var ownerVerbs = []string{"change", "delete", "extend", "scale", "ship"}

func isFault(verb string) bool { return !slices.Contains(ownerVerbs, verb) }

// actions has an entry for each of scenario.Verbs.
var actions = map[string]action{
	"bit-rot":    atNode(func(r *run, i int, _ scenario.Step, rng *rand.Rand) { r.Rot(i, rng) }),
	"bounce":     atNode(bounceNode),
	"change":     restartInstance,
	"clock-jump": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.Jump(i, s.By) }),
	"clog":       atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.Clog(i) }),
	"clone":      startClone,
	"copy":       atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.Copy(i, s.For) }),
	"corrupt":    func(r *run, _ scenario.Step, _ *rand.Rand) { r.corruptLiars() },
	"crash": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) {
		r.markDisturbed(i)
		r.Crash(i, s.Kind == "machine")
	}),
	"cut":              atNode(cutLinks),
	"delete":           deleteInstance,
	"disk-full":        atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.FillDisk(i, s.For) }),
	"drain":            atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.Drain(i, true) }),
	"equivocate-owner": equivocateOwner,
	"extend":           extendInstance,
	"heal":             func(r *run, _ scenario.Step, _ *rand.Rand) { r.Heal(); r.smaller = nil },
	"isolate":          atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.splitOff([]int{i}) }),
	"join":             joinNewcomers,
	"kill":             atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.Kill(i) }),
	"lie":              tellLies,
	"lose-votes":       atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.LoseVotes(i) }),
	"loss":             func(r *run, s scenario.Step, _ *rand.Rand) { r.Loss(s.Share) },
	"nat": func(r *run, s scenario.Step, rng *rand.Rand) {
		r.Behind(rng.Perm(r.Nodes())[:int(shareOf(s)*float64(r.Nodes()))]...)
	},
	"partition": partitionSwarm,
	"replay":    atNode(func(r *run, i int, _ scenario.Step, rng *rand.Rand) { r.Replay(i, replayCount, rng) }),
	"scale":     scaleInstance,
	"ship":      shipInstance,
	"slow":      atNode(slowNode),
	"slow-disk": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.SlowDisk(i, s.By, s.For) }),
	"stall":     atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.Stall(i, s.For) }),
	"start":     atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.Start(i) }),
	"suspend":   atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.Suspend(i, s.For) }),
	"torn-log":  atNode(tearLog),
	"unclog":    atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.Unclog(i) }),
	"undrain":   atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) { r.Drain(i, false) }),
	"upgrade":   atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) { r.markDisturbed(i); r.Upgrade(i, s.For) }),
}

const replayCount = 300

func atNode(do func(r *run, i int, s scenario.Step, rng *rand.Rand)) action {
	return func(r *run, s scenario.Step, rng *rand.Rand) {
		if i, ok := r.pickNode(s, rng); ok {
			do(r, i, s, rng)
		}
	}
}

func (r *run) markDisturbed(i int) {
	if !slices.Contains(r.disturbed, i) {
		r.disturbed = append(r.disturbed, i)
	}
}

func bounceNode(r *run, i int, s scenario.Step, _ *rand.Rand) {
	r.markDisturbed(i)
	r.Crash(i, s.Kind == "machine")
	r.Do(s.For, func() { r.Start(i) })
}

// startClone starts a twin. With kind "apart" it also cuts off the original.
func startClone(r *run, s scenario.Step, _ *rand.Rand) {
	if i, ok := r.Clone(); ok && s.Kind == "apart" {
		r.splitOff([]int{i})
	}
}

func tearLog(r *run, i int, s scenario.Step, rng *rand.Rand) {
	r.markDisturbed(i)
	r.Tear(i, rng)
	r.Do(s.For, func() { r.Start(i) })
}

func slowNode(r *run, i int, s scenario.Step, _ *rand.Rand) {
	r.Slow(i, s.By)
	r.Do(s.For, func() { r.Slow(i, 0) })
}

const defaultShare = 0.5

func shareOf(s scenario.Step) float64 { return cmp.Or(s.Share, defaultShare) }

func cutLinks(r *run, i int, s scenario.Step, rng *rand.Rand) {
	for o := range r.Nodes() {
		if o != i && rng.Float64() < shareOf(s) {
			r.Cut(i, o)
		}
	}
}

func partitionSwarm(r *run, s scenario.Step, rng *rand.Rand) {
	away := rng.Perm(r.Nodes())[:max(1, int(shareOf(s)*float64(r.Nodes())))]
	if i, ok := r.pickNode(s, rng); ok && s.Node != "" && !slices.Contains(away, i) {
		away = append(away, i)
	}
	if s.Node == "" {
		r.picked = -1
	}
	r.splitOff(away)
}

func (r *run) splitOff(away []int) {
	rest := r.nodesWhere(func(i int) bool { return !slices.Contains(away, i) })
	r.smaller = slices.Sorted(slices.Values(away))
	if len(away) > len(rest) {
		r.smaller = rest
	}
	r.Partition(rest, away)
}

func joinNewcomers(r *run, s scenario.Step, rng *rand.Rand) {
	waiting := r.nodesWhere(r.Awaited)
	n := len(waiting)
	if s.Share > 0 {
		n = min(n, max(1, int(s.Share*float64(r.Nodes()))))
	}
	for _, k := range rng.Perm(len(waiting))[:n] {
		r.Join(waiting[k])
	}
}

func shipInstance(r *run, s scenario.Step, rng *rand.Rand) {
	i, ok := r.pickNode(s, rng)
	if !ok || !r.Up(i) {
		return
	}
	spec := appspec.Spec{
		Name: cmp.Or(s.Name, fmt.Sprint("new-", s.N)), Replicas: cmp.Or(s.Replicas, 1+rng.IntN(3)),
		Pack: des.PackName(10_000 + s.N), Partition: s.Partition,
	}
	if s.Operators != "" && r.res.mutant != OpenToAll {
		spec.Operators = r.trustedKeys()
	}
	if s.Partition == appspec.PartitionStopMinority || s.Partition == appspec.PartitionFence {
		for _, v := range rng.Perm(r.Nodes())[:min(r.Nodes(), cmp.Or(r.plan.Workload.Voters, 3))] {
			spec.Voters = append(spec.Voters, r.Key(v))
		}
	}
	if s.PackMiB > 0 {
		r.Weighs(spec.Pack, uint64(s.PackMiB)<<20)
	}
	id := r.Ship(s.Owner, i, spec)
	r.names[spec.Name] = id
	if s.Operators == "" && len(r.plan.Liars) > 0 {
		r.exposed[id] = true
	}
}

func (r *run) trustedKeys() (out []stmt.Key) {
	for i := range r.Nodes() {
		if !slices.Contains(r.plan.Liars, i) && len(out) < appspec.MaxHosts {
			out = append(out, r.Key(i))
		}
	}
	return out
}

func restartInstance(r *run, s scenario.Step, rng *rand.Rand) {
	r.atInstance(s, rng, func(spec *appspec.Spec) { spec.Restart++ })
}

func extendInstance(r *run, s scenario.Step, rng *rand.Rand) {
	i, up := r.pickNode(s, rng)
	if spec, ok := r.pickInstance(s, rng); ok && up && r.Up(i) {
		r.Extend(s.Owner, i, spec.ID)
	}
}

func scaleInstance(r *run, s scenario.Step, rng *rand.Rand) {
	n := cmp.Or(s.Replicas, 1+rng.IntN(3))
	r.atInstance(s, rng, func(spec *appspec.Spec) { spec.Replicas = n })
}

func (r *run) atInstance(s scenario.Step, rng *rand.Rand, do func(*appspec.Spec)) {
	i, up := r.pickNode(s, rng)
	if spec, ok := r.pickInstance(s, rng); ok && up && r.Up(i) {
		r.Set(s.Owner, i, spec.ID, do)
	}
}

func deleteInstance(r *run, s scenario.Step, rng *rand.Rand) {
	i, up := r.pickNode(s, rng)
	if spec, ok := r.pickInstance(s, rng); ok && up && r.Up(i) {
		r.Delete(s.Owner, i, spec.ID, func() { r.deleted[spec.ID] = true })
		r.gone[spec.ID] = true
	}
}

func equivocateOwner(r *run, s scenario.Step, rng *rand.Rand) {
	up := r.Honest()
	if spec, ok := r.pickInstance(s, rng); ok && len(up) > 1 {
		at := rng.Perm(len(up))
		r.EquivocateOwner(s.Owner, up[at[0]], up[at[1]], spec.ID)
	}
}

func (r *run) corruptLiars() {
	for _, i := range r.plan.Liars {
		r.Corrupt(i)
	}
}

// lies are the kinds of the verb "lie".
var lies = []string{"boast", "equivocate", "forge", "replay", "usurp"}

func tellLies(r *run, s scenario.Step, rng *rand.Rand) {
	huge := crdt.Resources{CPUs: 1024 + rng.IntN(64), Memory: 1 << 42, Disk: 1 << 46}
	for _, i := range r.plan.Liars {
		if !r.Up(i) {
			continue
		}
		switch cmp.Or(s.Kind, lies[rng.IntN(len(lies))]) {
		case "boast":
			r.Boast(i, huge)
		case "equivocate":
			r.Equivocate(i, huge, crdt.Resources{CPUs: 1 + rng.IntN(8), Memory: 1 << 30, Disk: 1 << 33})
		case "forge":
			r.Forge(i, rng)
		case "replay":
			r.Replay(i, replayCount, rng)
		case "usurp":
			r.Usurp(i, r.allSlots())
		}
	}
}

// allSlots returns, sorted, the slots of all instances, and slot 0 of the deleted ones.
func (r *run) allSlots() (out []plan.Slot) {
	for _, s := range r.allInstances() {
		for n := range s.Replicas {
			out = append(out, plan.Slot{Instance: s.ID, Slot: n})
		}
	}
	for id := range r.gone { // any order: sorted below
		out = append(out, plan.Slot{Instance: id})
	}
	slices.SortFunc(out, plan.Slot.Compare)
	return out
}

// shutdownTime is the longest that a VM takes to stop in package des.
const shutdownTime = 2 * time.Second
