package api

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// snapshot holds an owner's instances and claims. Events are differences between snapshots.
type snapshot struct {
	specs  map[string]appspec.Spec
	claims map[claimKey]crdt.Claim
}

type claimKey struct {
	instance string
	node     stmt.Key
	slot     int
}

func takeSnapshot(v *crdt.View, owner stmt.Key, only string) snapshot {
	s := snapshot{map[string]appspec.Spec{}, map[claimKey]crdt.Claim{}}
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
	for {
		v, err := awaitNext(ctx, e, watch)
		if err != nil || v == nil { // nil: the watch has ended
			return nil
		}
		next := takeSnapshot(v, owner, only)
		for _, ev := range diffSnapshots(last, next, s.Now().UTC()) {
			if err := e.send("", ev); err != nil {
				return nil // the peer is gone
			}
		}
		last = next
	}
}
