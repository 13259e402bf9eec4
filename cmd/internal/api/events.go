package api

import (
	"cmp"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// snapshot holds an owner's instances and claims. Events are differences between snapshots.
type snapshot struct {
	specs  map[string]crdt.Spec
	claims map[claimKey]crdt.Claim
}

type claimKey struct {
	instance string
	node     stmt.Key
	slot     int
}

func takeSnapshot(v *crdt.View, owner stmt.Key, only string) snapshot {
	s := snapshot{map[string]crdt.Spec{}, map[claimKey]crdt.Claim{}}
	for _, spec := range v.InstancesOf(owner) {
		if only != "" && spec.ID != only {
			continue
		}
		s.specs[spec.ID] = spec
		for _, c := range v.Claims(spec.ID) {
			s.claims[claimKey{c.Instance, c.Node, c.Slot}] = c
		}
	}
	return s
}

// diffSnapshots returns the events that lead from a to b, in a fixed order.
func diffSnapshots(a, b snapshot, now time.Time) []Event {
	var out []Event
	ids := maps.Clone(a.specs)
	maps.Copy(ids, b.specs)
	for _, id := range slices.Sorted(maps.Keys(ids)) {
		old, was := a.specs[id]
		spec, is := b.specs[id]
		e := Event{Time: now, Instance: id, Phase: string(spec.Phase), Detail: spec.Name}
		switch {
		case !was:
			e.Kind = "instance.created"
		case !is:
			e.Kind, e.Detail, e.Phase = "instance.deleted", old.Name, string(old.Phase)
		case old.Generation != spec.Generation || old.Phase != spec.Phase || old.Pack != spec.Pack ||
			old.Replicas != spec.Replicas || old.Restart != spec.Restart:
			e.Kind = "instance.changed"
		default:
			continue
		}
		out = append(out, e)
	}
	for k, c := range b.claims {
		old, was := a.claims[k]
		if was && old.Phase == c.Phase && old.Ready == c.Ready && old.Reason == c.Reason && old.Why() == c.Why() {
			continue
		}
		out = append(out, Event{
			Time: now, Kind: "replica.phase", Instance: k.instance, Node: k.node.String(), Slot: k.slot,
			Phase: string(c.Phase), Detail: c.Reason, Code: c.Why().Code,
		})
	}
	for k, c := range a.claims {
		if _, is := b.claims[k]; !is {
			out = append(out, Event{
				Time: now, Kind: "replica.gone", Instance: k.instance, Node: k.node.String(), Slot: k.slot,
				Phase: string(c.Phase),
			})
		}
	}
	slices.SortStableFunc(out, func(x, y Event) int {
		return cmp.Or(cmp.Compare(x.Instance, y.Instance), x.Slot-y.Slot)
	})
	return out
}

func (s *server) handleEvents(w http.ResponseWriter, r *http.Request) error {
	ctx, owner, only := r.Context(), CallerOf(r.Context()).Owner, r.URL.Query().Get("instance")
	v := s.State.View()
	if only != "" {
		if spec, ok := v.Instance(only); ok && spec.Owner != owner {
			return Problemf(ExitNotAllowed, "instance %s belongs to another owner", only)
		}
	}
	watch := s.State.Watch(ctx)
	last := takeSnapshot(v, owner, only)
	e := newEventWriter(w)
	idle := time.NewTicker(keepAlive)
	defer idle.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case v, ok := <-watch:
			if !ok {
				return nil
			}
			next := takeSnapshot(v, owner, only)
			for _, ev := range diffSnapshots(last, next, s.Now().UTC()) {
				if err := e.send("", ev); err != nil {
					return nil // the peer is gone
				}
			}
			last = next
		case <-idle.C:
			if err := e.sendKeepAlive(); err != nil {
				return nil // the peer is gone
			}
		}
	}
}

// statusPause is the time between two looks at the instances for a stream of status events. A status
// also depends on probes and on time, which change no view.
const statusPause = 250 * time.Millisecond

// handleStatusEvents sends an event at once, and again whenever the answers about the selected
// instances change. The events have no content, so they tell a caller nothing that is not public.
func (s *server) handleStatusEvents(w http.ResponseWriter, r *http.Request) error {
	only, e := r.URL.Query().Get("instance"), newEventWriter(w)
	look, idle := time.NewTicker(statusPause), time.NewTicker(keepAlive)
	defer look.Stop()
	defer idle.Stop()
	var last []any
	var err error
	for err == nil {
		if now := s.statusOf(only); !reflect.DeepEqual(now, last) {
			last, err = now, e.send("", Event{Time: s.Now().UTC(), Kind: "status.changed", Instance: only})
		}
		select {
		case <-r.Context().Done():
			return nil
		case <-look.C:
		case <-idle.C:
			err = e.sendKeepAlive()
		}
	}
	return nil // the peer is gone
}

// statusOf returns what a wait may depend on: an instance and the holders of its pack, or for ""
// all instances. It omits the present time, which is no change.
func (s *server) statusOf(instance string) []any {
	v, out := s.State.View(), []any{}
	if spec, ok := v.Instance(instance); ok {
		return append(out, s.convertInstance(v, spec, time.Time{}), s.holdersOf(v, spec.Pack))
	}
	if instance == "" {
		for _, spec := range v.Instances() {
			out = append(out, s.convertInstance(v, spec, time.Time{}))
		}
	}
	return out
}
