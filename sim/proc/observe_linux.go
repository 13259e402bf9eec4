package proc

import (
	"context"
	"errors"
	"io/fs"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/regions"
)

// The swarm is observed every lookEvery. Its daemons are asked for their replicas every askEvery,
// and must answer within askLimit.
const (
	lookEvery = 250 * time.Millisecond
	askEvery  = time.Second
	askLimit  = 5 * time.Second
)

// unknown lists what these tiers do not observe.
var unknown = []string{record.OfEvents, record.OfStatements, record.OfSends, record.OfFetches, record.OfDeaths}

// classes has a single class of traffic, because packets are not inspected.
var classes = []string{"packets"}

// observations is what has been observed of a run.
type observations struct {
	record.Looker
	picked   int               // the current step's node; -1: none
	away     []int             // one side of the current split, or nil
	sent     []record.Sent     // of each node
	wanted   map[string]int    // desired replicas by instance, as last listed
	names    map[string]string // of instances, by ID
	lookedAt time.Duration
	askedAt  time.Duration
	asking   bool
	reports  chan []replicaReport
	spans    map[spanKey]bool // the recorded spans of VMs, and whether each has ended
}

type replicaReport struct {
	n     *node
	key   stmt.Key
	of    *exec.Cmd // the daemon
	slots []record.Slot
	err   error
}

type spanKey struct {
	node int
	record.Slot
	from time.Time
}

func newObservations(nodes int) *observations {
	return &observations{
		picked: -1, sent: make([]record.Sent, nodes), wanted: map[string]int{},
		names: map[string]string{}, reports: make(chan []replicaReport, 1), spans: map[spanKey]bool{},
	}
}

func (r *run) resetObservations(ctx context.Context) {
	r.observed.Looker, r.observed.lookedAt, r.observed.askedAt, r.observed.spans = record.Looker{}, 0, -askEvery, map[spanKey]bool{}
	r.readTraffic()
	r.observed.Begin([]record.Sent{r.totalSent()})
	r.recordChanges(ctx)
}

func (r *run) recordChanges(ctx context.Context) {
	now := r.now()
	at := record.In(now)
	r.observed.lookedAt = now
	for _, n := range r.nodes {
		r.observed.Node(at, n.i, n.stateNames()...)
		if r.ticks == nil && (n.cmd == nil || n.killed) { // fake VMs end with their daemon
			r.setRunningReplicas(at, n, nil)
		}
	}
	if r.ticks != nil {
		r.recordVMSpans(at)
	} else if !r.observed.asking && now-r.observed.askedAt >= askEvery {
		r.observed.asking, r.observed.askedAt = true, now
		r.askForReplicas(ctx)
	}
	r.observed.Reach(at, r.currentReach())
	r.readTraffic()
	r.observed.Traffic(at, []record.Sent{r.totalSent()}, 0)
}

func (n *node) stateNames() (is []string) {
	switch {
	case n.gone:
		return []string{record.Gone}
	case n.cmd == nil || n.killed || !n.ready:
		return []string{record.Down}
	}
	is = []string{record.Up}
	if n.asleep {
		is = append(is, record.Asleep)
	} else if n.stopped {
		is = append(is, record.Stalled)
	}
	if n.isDraining {
		is = append(is, record.Draining)
	}
	return is
}

func (r *run) currentReach() record.Net {
	out := record.Net{Loss: r.loss}
	if r.observed.away != nil {
		out.Sides = [][]int{r.observed.away}
	}
	for c := range r.cuts { // any order: the recorder sorts them
		if slices.Contains(r.observed.away, c[0]) == slices.Contains(r.observed.away, c[1]) {
			out.Cuts = append(out.Cuts, c)
		}
	}
	return out
}

// askForReplicas asks the running daemons for their replicas, in the background. If one does not
// answer, its last report stands.
func (r *run) askForReplicas(ctx context.Context) {
	var asked []replicaReport
	for _, n := range r.nodes {
		if n.isUp() {
			asked = append(asked, replicaReport{n: n, key: n.key, of: n.cmd})
		}
	}
	go func() {
		ctx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		var calls sync.WaitGroup
		for i := range asked {
			calls.Go(func() {
				asked[i].slots, asked[i].err = ownReadyReplicas(ctx, asked[i].n.client, asked[i].key)
			})
		}
		calls.Wait()
		r.observed.reports <- asked
	}()
}

func ownReadyReplicas(ctx context.Context, c *client, self stmt.Key) (out []record.Slot, err error) {
	all, err := get[[]instance](ctx, c, "/v1/instances")
	for _, i := range all {
		for _, rep := range i.Replicas {
			if rep.Node == self && rep.Ready {
				out = append(out, record.Slot{Instance: i.ID, Slot: rep.Slot})
			}
		}
	}
	return out, err
}

func (r *run) applyReports(all []replicaReport) {
	r.observed.asking = false
	at := record.In(r.now())
	for _, a := range all {
		if a.err == nil && a.of == a.n.cmd && !a.n.killed {
			r.setRunningReplicas(at, a.n, a.slots)
		}
	}
}

func (r *run) setRunningReplicas(at record.Micros, n *node, slots []record.Slot) {
	for _, s := range r.observed.Running(n.i) {
		if !slices.Contains(slots, s) {
			r.recordReplica(at, n.i, s, false)
		}
	}
	for _, s := range slots {
		r.recordReplica(at, n.i, s, true)
	}
}

func (r *run) recordReplica(at record.Micros, n int, s record.Slot, runs bool) {
	r.observed.Replica(at, record.Replica{Instance: s.Instance, Name: r.instanceName(s.Instance), Slot: s.Slot, Node: n, Runs: runs}, 0)
}

func (r *run) instanceName(id string) string {
	if _, known := r.observed.names[id]; !known {
		for _, o := range r.owners {
			for name, is := range o.named { // any order: an ID has one name
				r.observed.names[is] = name
			}
		}
	}
	return r.observed.names[id]
}

// recordVMSpans records which VMs run, according to their output. The end of a span is known only
// after the VM has been silent for a while.
func (r *run) recordVMSpans(at record.Micros) {
	now, there := time.Now(), map[spanKey]bool{}
	for _, s := range r.ticks.All() {
		if s.To.Before(r.began) {
			continue
		}
		key := spanKey{s.Node, record.Slot{Instance: s.Instance, Slot: s.Slot}, s.From}
		there[key] = true
		over, told := r.observed.spans[key]
		if !told {
			r.recordReplica(max(0, record.In(s.From.Sub(r.began))), s.Node, key.Slot, true)
		}
		off := r.nodes[s.Node].poweredOffAt
		switch {
		case over:
		case s.From.Before(off) && s.To.Before(off.Add(2*watchEvery)):
			r.recordReplica(at, s.Node, key.Slot, false)
			over = true
		case now.Sub(s.To) >= r.ticks.Pause:
			r.recordReplica(record.In(s.To.Sub(r.began)), s.Node, key.Slot, false)
			over = true
		}
		r.observed.spans[key] = over
	}
	for key, over := range r.observed.spans { // any order: entries are independent
		if !there[key] && !over { // Forgive dropped it
			r.recordReplica(at, key.node, key.Slot, false)
			r.observed.spans[key] = true
		}
	}
}

// readTraffic reads each node's traffic counters. If that fails, as for a daemon that just ended,
// the old values stay.
func (r *run) readTraffic() {
	for _, n := range r.nodes {
		if n.cmd == nil {
			continue
		}
		pid := n.cmd.Process.Pid
		if !inNamespaces(r.h.namespaceOf(n.i))(strconv.Itoa(pid)) {
			continue // ip has not started the daemon yet, or it has ended
		}
		s, err := sentBy(pid)
		switch {
		case err == nil:
			r.observed.sent[n.i] = s
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.EINVAL) && !errors.Is(err, syscall.ESRCH):
			r.Note("cannot read the traffic counters of n%d: %v", n.i, err)
		}
	}
}

func (r *run) totalSent() (sum record.Sent) {
	for _, s := range r.observed.sent {
		sum.Messages, sum.Bytes = sum.Messages+s.Messages, sum.Bytes+s.Bytes
	}
	return sum
}

// sentBy returns what was sent through eth0 in the network namespace of a process.
func sentBy(pid int) (record.Sent, error) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return record.Sent{}, err
	}
	devices, err := process.NetDev()
	eth0, exists := devices["eth0"]
	if err == nil && !exists {
		err = fs.ErrNotExist
	}
	return record.Sent{Messages: eth0.TxPackets, Bytes: eth0.TxBytes}, err
}

func (r *run) recordStep(at time.Duration, n int, text string) {
	r.observed.Add(record.Line{At: record.In(at), Step: &record.Step{N: n, Text: text, Node: r.observed.picked}})
}

func (r *run) noteDesired(all []instance) {
	clear(r.observed.wanted)
	for _, i := range all {
		r.observed.wanted[i.ID] = i.Desired.Replicas
	}
}

func (r *run) finishRecording() {
	if r.observed.asking {
		<-r.observed.reports
	}
	res, at := r.res, record.In(max(r.res.Real, r.observed.lookedAt))
	wanted := func(s record.Slot) bool { return s.Slot < r.observed.wanted[s.Instance] }
	res.Metrics = r.observed.Metrics(at, res.Nodes, classes, []record.Sent{r.totalSent()}, 0, wanted)
	res.Notes = append(res.Metrics.Words(unknown), res.Notes...)
	res.Acknowledged = 0
	for _, o := range r.owners {
		res.Acknowledged += len(o.acked)
	}
	if res.Cut {
		r.addNote("stopped early after %v; the rest of the scenario was not checked", at.Duration().Round(time.Millisecond))
	}
	for _, b := range res.Bad {
		r.observed.Add(record.Line{At: record.In(b.At), Broken: &record.Broken{Of: string(b.Of), What: b.What}})
	}
	h := record.Header{
		Scenario: res.Scenario, About: r.Plan.About, Tier: res.Tier, Seed: strconv.FormatUint(res.Seed, 10), Nodes: res.Nodes, Steps: res.Steps,
		Replay: res.Replay(), Classes: classes, Unknown: unknown,
	}
	if r.Plan.Network.Regions {
		h.Regions, h.At = record.World(), regions.Places(r.Plan.Nodes, r.Plan.Seed)
	}
	res.Recording = r.observed.End(h, at, record.End{Cut: res.Cut, Metrics: res.Metrics})
}
