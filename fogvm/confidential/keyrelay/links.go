package keyrelay

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// Two nodes exchange their reports whenever one has news, but at most once per minExchangePause. They repeat that
// every exchangeInterval, which repairs what was lost.
const (
	minExchangePause = time.Second
	exchangeInterval = 30 * time.Second
	// maxReportMarks allows each slot the marks of its volumes, and of the root disks of two releases.
	maxReportMarks = 3 * appspec.MaxReplicas
	maxReports     = 1024
)

// keeperReport is what a node says about its key keeper for one instance. Nothing secret depends on it.
type keeperReport struct {
	Holds  bool `cbor:"holds,omitempty"`
	NoRoom bool `cbor:"no_room,omitempty"`
}

// report is what one host of an instance tells another.
type report struct {
	Instance string       `cbor:"instance"`
	Keeper   keeperReport `cbor:"keeper"`
	Marks    [][]byte     `cbor:"marks,omitempty"`
}

// link is the exchange with another node. Its maps are by instance, and under Relay.mu.
type link struct {
	end   context.CancelFunc // nil while this node sends nothing to the other
	wake  chan struct{}
	told  map[string]keeperReport // what this node has to say
	heard map[string]keeperReport
}

// linkTo needs mu.
func (r *Relay) linkTo(node stmt.Key) *link {
	if r.links[node] == nil {
		r.links[node] = &link{wake: make(chan struct{}, 1), heard: map[string]keeperReport{}}
	}
	return r.links[node]
}

// ownInstances returns, sorted, the instances of this node's duties and guests.
func (r *Relay) ownInstances() (out []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out = lists.Map(r.duties, func(d Duty) string { return d.Instance })
	for _, s := range r.sessions { // any order: sorted below
		out = append(out, s.instances()...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// updateLinks keeps an exchange going with each node that shares an instance with this one.
func (r *Relay) updateLinks(start starter) {
	instances, shared := r.ownInstances(), map[stmt.Key][]string{}
	for _, instance := range instances {
		for _, node := range r.cfg.Keepers(instance) {
			if node != r.self {
				shared[node] = append(shared[node], instance)
			}
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for node := range shared { // any order: entries are independent
		r.linkTo(node)
	}
	for node, l := range r.links { // any order: entries are independent
		told := map[string]keeperReport{}
		for _, instance := range shared[node] {
			told[instance] = r.ownReport(instance)
		}
		maps.DeleteFunc(l.heard, func(instance string, _ keeperReport) bool {
			_, stays := told[instance]
			_, left := l.told[instance] // that node has died, or is no keeper any more
			return left && !stays || !slices.Contains(instances, instance)
		})
		if !maps.Equal(told, l.told) {
			l.told = told
			wakeup.Send(l.wake)
		}
		switch {
		case len(told) > 0 && l.end == nil:
			l.end = start(func(ctx context.Context) { r.keepExchanging(ctx, node, l) })
		case len(told) == 0 && l.end != nil:
			l.end()
			l.end = nil
		}
		if len(told)+len(l.heard) == 0 {
			delete(r.links, node)
		}
	}
}

func (r *Relay) keepExchanging(ctx context.Context, node stmt.Key, l *link) {
	pause := exchangeInterval
	for wakeup.WaitEither(ctx, l.wake, time.After(pause-minExchangePause)) {
		r.mu.Lock()
		instances := slices.Sorted(maps.Keys(l.told))
		r.mu.Unlock()
		var failure error
		for some := range slices.Chunk(instances, maxReports) {
			var theirs response
			if theirs, failure = r.exchange(ctx, node, request{Reports: r.reportsOn(some)}); failure != nil {
				r.log.Debug("cannot exchange marks", "with", node, "err", failure)
				break
			}
			r.acceptReports(node, theirs.Reports)
		}
		switch {
		case failure == nil:
			pause = exchangeInterval
		case pause == exchangeInterval:
			pause = minExchangePause
		default:
			pause = min(2*pause, exchangeInterval/2)
		}
		wakeup.Sleep(ctx, minExchangePause)
	}
}

func (r *Relay) reportsOn(instances []string) (out []report) {
	for _, instance := range instances {
		r.mu.Lock()
		keeper := r.ownReport(instance)
		r.mu.Unlock()
		out = append(out, report{instance, keeper, r.marks.of(instance)})
	}
	return out
}

// acceptReports notes what another node says, and returns the instances of which both nodes are hosts.
func (r *Relay) acceptReports(from stmt.Key, reports []report) (shared []string) {
	for _, theirs := range reports[:min(len(reports), maxReports)] {
		if !r.areHosts(theirs.Instance, from) || slices.Contains(shared, theirs.Instance) {
			continue
		}
		shared = append(shared, theirs.Instance)
		r.addMarks(theirs.Instance, theirs.Marks[:min(len(theirs.Marks), maxReportMarks)], false)
		r.mu.Lock()
		l := r.linkTo(from)
		if before, known := l.heard[theirs.Instance]; !known || before != theirs.Keeper {
			l.heard[theirs.Instance] = theirs.Keeper
			if theirs.Keeper.Holds || !known {
				r.askAgain(theirs.Instance)
			}
			r.cfg.OnChange()
		}
		r.mu.Unlock()
	}
	return shared
}

// areHosts reports whether this node and another are both hosts of a confidential instance.
func (r *Relay) areHosts(instance string, other stmt.Key) bool {
	view := r.cfg.State.View()
	spec, _ := view.Instance(instance)
	return spec.Grant != nil && view.MayRun(&spec, other) && view.MayRun(&spec, r.self)
}
