package eventlog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Placements finds the changes of the nodes that have each replica, for all replicas of a swarm. The zero value has
// seen nothing yet.
type Placements struct {
	// Returned is a node that has been down since the last call of Observe, or zero. No view shows that.
	Returned stmt.Key

	view  *crdt.View
	dead  map[stmt.Key]time.Duration
	slots map[plan.Slot]slotPlacement

	standbys map[string]standbys // by instance
	ranks    world.Ranks
}

// slotPlacement is what Placements remembers of one slot.
type slotPlacement struct {
	shown  []crdt.Claim // by node
	hidden []stmt.Key   // dead or just returned nodes that still claim it
	// former is the last claim that has left the slot, or is about to. reason tells why, and may be empty.
	former     crdt.Claim
	formerName string
	reason     string
}

// Observe returns an event, without a time, for each slot whose nodes have changed since the last call, and for each
// standby that has left. The first call returns none. Placements keeps dead.
func (p *Placements) Observe(v *crdt.View, dead map[stmt.Key]time.Duration) (events []history.PastEvent) {
	if v == p.view && maps.EqualFunc(dead, p.dead, func(_, _ time.Duration) bool { return true }) {
		return nil
	}
	c := placementChange{before: p.view, now: v, returned: p.Returned, world: world.Of(v, stmt.Key{}, dead)}
	slots := p.findPlacements(v, dead)
	for key := range p.slots {
		if _, isClaimed := slots[key]; !isClaimed {
			slots[key] = slotPlacement{}
		}
	}
	for key, now := range slots {
		was := p.slots[key]
		now.former, now.formerName, now.reason = was.former, was.formerName, was.reason
		if p.view != nil && !slices.EqualFunc(was.shown, now.shown, func(a, b crdt.Claim) bool { return a.Node == b.Node }) {
			events = append(events, c.describe(key, was, &now))
		}
		slots[key] = now
		if spec, _ := v.Instance(key.Instance); len(now.shown) == 0 && key.Slot >= spec.Replicas { // no node will follow
			delete(slots, key)
		}
	}
	p.view, p.dead, p.slots = v, dead, slots
	slices.SortFunc(events, func(a, b history.PastEvent) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot))
	})
	return append(events, p.observeStandbys(c)...)
}

// findPlacements also hides the claim of a node that has returned, while another has taken the slot since. Such a
// claim is usually withdrawn within seconds.
func (p *Placements) findPlacements(v *crdt.View, dead map[stmt.Key]time.Duration) map[plan.Slot]slotPlacement {
	slots := map[plan.Slot]slotPlacement{}
	isDead := func(k stmt.Key) bool { _, is := dead[k]; return is }
	for _, spec := range v.Instances() {
		claims := v.Claims(spec.ID)
		shown := explain.ShownClaims(claims, isDead)
		for _, c := range claims {
			key := plan.Slot{Instance: spec.ID, Slot: c.Slot}
			s := slots[key]
			isStale := slices.Contains(p.slots[key].hidden, c.Node) &&
				slices.ContainsFunc(shown, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Generation > c.Generation })
			if !isStale && slices.ContainsFunc(shown, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Node == c.Node }) {
				s.shown = append(s.shown, c)
			} else {
				s.hidden = append(s.hidden, c.Node)
			}
			slots[key] = s
		}
	}
	return slots
}

// placementChange is the step from one view to the next.
type placementChange struct {
	before, now *crdt.View
	returned    stmt.Key
	world       world.World // of now
}

func (c placementChange) nodeName(k stmt.Key) string {
	if _, exists := c.now.Node(k); !exists {
		return c.before.ShowNode(k)
	}
	return c.now.ShowNode(k)
}

// describe returns the event of a slot whose nodes have changed, and notes in now who has left it.
func (c placementChange) describe(key plan.Slot, was slotPlacement, now *slotPlacement) history.PastEvent {
	spec, exists := c.now.Instance(key.Instance)
	if !exists {
		spec, _ = c.before.Instance(key.Instance)
	}
	e := history.PastEvent{Instance: key.Instance, Name: spec.Name, Owner: spec.Owner, Slot: key.Slot, Before: nodesOf(was.shown), After: nodesOf(now.shown)}
	replica := fmt.Sprintf("%s/%d", cmp.Or(spec.Name, key.Instance), key.Slot)
	arrived, hasArrived := newestExcept(now.shown, e.Before)
	if !hasArrived {
		left, _ := newestExcept(was.shown, e.After)
		e.Kind, e.Node, e.Text = history.KindReplicaLeft, left.Node, fmt.Sprintf("%s left %s", replica, c.nodeName(left.Node))
		switch holder, isHeld := newestExcept(now.shown, nil); {
		case !exists:
			e.Reason = "the instance was deleted"
		case isHeld && left.Node == now.former.Node:
			e.Reason = now.reason
		case isHeld:
			e.Reason = c.nodeName(holder.Node) + " runs it"
		default:
			c.noteFormer(&spec, left, now)
			e.Reason = now.reason
		}
		return e
	}
	if former, had := newestExcept(was.shown, nil); had {
		c.noteFormer(&spec, former, now)
	}
	name := c.nodeName(arrived.Node)
	e.Kind, e.Node, e.Text = history.KindReplicaMoved, arrived.Node, fmt.Sprintf("%s moved from %s to %s", replica, now.formerName, name)
	switch {
	case slices.Contains(was.hidden, arrived.Node):
		e.Text, now.reason = fmt.Sprintf("%s is back on %s", replica, name), name+" answered again, and still had the replica"
	case now.former.Node.IsZero(), now.former.Node == arrived.Node:
		e.Kind, e.Text, now.reason = history.KindReplicaStarted, fmt.Sprintf("%s started on %s", replica, name), ""
	default:
		now.reason = explain.Move(c.world, &spec, now.former, arrived, now.reason)
	}
	if e.Reason = now.reason; e.Kind == history.KindReplicaMoved && c.startsEmpty(&spec, now.former, arrived) {
		e.Text += ", with empty volumes"
	}
	return e
}

// startsEmpty reports whether the data of a replica has gone with a node that was removed.
func (c placementChange) startsEmpty(spec *appspec.Spec, former, arrived crdt.Claim) bool {
	_, isMember := c.now.Node(former.Node)
	_, restores := spec.Restores[arrived.Slot]
	hadCopy := slices.ContainsFunc(c.before.Copies(spec.ID), func(o crdt.Claim) bool { return o.Slot == arrived.Slot && o.Node != former.Node && o.Copy.HasCopy })
	continues := former.Copy != nil && arrived.Copy != nil && former.Copy.Origin == arrived.Copy.Origin
	hadData := spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept || former.Written == codes.WrittenData
	return hadData && !former.Node.IsZero() && !isMember && !restores && !hadCopy && !continues
}

func (c placementChange) noteFormer(spec *appspec.Spec, former crdt.Claim, s *slotPlacement) {
	for _, latest := range c.now.Claims(spec.ID) {
		if latest.Node == former.Node && latest.Slot == former.Slot && latest.Phase == crdt.ClaimFailed {
			former = latest
		}
	}
	s.former, s.formerName = former, c.nodeName(former.Node)
	s.reason = explain.Departure(c.world, spec, former, s.formerName)
	if s.reason == "" && former.Node == c.returned {
		s.reason = s.formerName + " was down"
	}
}

func nodesOf(claims []crdt.Claim) []stmt.Key {
	return lists.Map(claims, func(c crdt.Claim) stmt.Key { return c.Node })
}

// newestExcept returns the claim with the highest generation among those of other nodes.
func newestExcept(claims []crdt.Claim, nodes []stmt.Key) (newest crdt.Claim, found bool) {
	for _, c := range claims {
		if !slices.Contains(nodes, c.Node) && (!found || c.Generation > newest.Generation) {
			newest, found = c, true
		}
	}
	return newest, found
}

// standbys are the nodes that have parts of one instance, whether or not they run it. Both lists are sorted.
type standbys struct{ copies, secrets []stmt.Key }

// observeStandbys returns an event for each node that has lost its part in an instance that still exists.
func (p *Placements) observeStandbys(c placementChange) (events []history.PastEvent) {
	c.world.Ranks = &p.ranks
	all := map[string]standbys{}
	for _, spec := range c.now.Instances() {
		was, now := p.standbys[spec.ID], c.findStandbys(&spec)
		addLeavers := func(kind, format string, before, after []stmt.Key) {
			for _, k := range before {
				if !slices.Contains(after, k) {
					text := fmt.Sprintf(format, c.nodeName(k), spec.Name)
					events = append(events, history.PastEvent{Kind: kind, Node: k, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: -1, Text: text})
				}
			}
		}
		addLeavers(history.KindCopyLeft, "%s no longer keeps a copy of %s", was.copies, now.copies)
		addLeavers(history.KindSecretsLeft, "%s no longer gets the secrets of %s", was.secrets, slices.Concat(now.secrets, nodesOf(c.now.Claims(spec.ID))))
		if len(now.copies)+len(now.secrets) > 0 {
			all[spec.ID] = now
		}
	}
	p.standbys = all
	return events
}

func (c placementChange) findStandbys(spec *appspec.Spec) (s standbys) {
	for _, part := range c.now.Copies(spec.ID) {
		if part.Copy.HasCopy { // otherwise it only votes
			s.copies = append(s.copies, part.Node)
		}
	}
	if !spec.IsConfidential() { // otherwise only its guests get the secrets
		for _, secret := range c.now.Secrets(spec.ID) {
			s.secrets = append(s.secrets, secret.To...)
		}
	}
	if len(s.secrets) > 0 {
		s.secrets = append(s.secrets, c.world.Standbys(spec)...)
	}
	slices.SortFunc(s.copies, stmt.Key.Compare)
	slices.SortFunc(s.secrets, stmt.Key.Compare)
	return standbys{slices.Compact(s.copies), slices.Compact(s.secrets)}
}
