package explain

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Forecast tells what the other nodes would do if one node died, and nothing else changed. Its lists are sorted by
// instance and slot, and are never nil.
type Forecast struct {
	Replicas []ReplicaForecast `json:"replicas"` // those that the node runs
	Copies   []CopyForecast    `json:"copies"`   // those that it keeps as a standby, or as a holder that another would replace
	Voters   []VoterForecast   `json:"voters"`   // the groups of voters that it belongs to
	// HasRootKey is true if the node reports that it has the network's root key. RootKeyNodes are the others that do.
	HasRootKey   bool       `json:"has_root_key"`
	RootKeyNodes []stmt.Key `json:"root_key_nodes"`
}

// Verdict tells what would become of a replica.
type Verdict string

// The verdicts of a ReplicaForecast.
const (
	Restarts   Verdict = "restarts"    // on another node, by itself
	Waits      Verdict = "waits"       // for the node, for room, for voters or for its secrets
	NeedsOwner Verdict = "needs-owner" // a standby takes over only on the owner's order
	StaysOff   Verdict = "stopped"     // it does not run anyway
)

// Obstacle tells why a replica would wait.
type Obstacle string

// The obstacles of a ReplicaForecast.
const (
	OnlyCopy   Obstacle = "only-copy"   // no other node has its data
	NoRoom     Obstacle = "no-node"     // no other node may run it, or has room for it
	NoMajority Obstacle = "no-majority" // of the voters of its partition contract
	NoSecrets  Obstacle = "no-secrets"  // To would claim it, and would wait for its secrets
)

// ReplicaForecast is about one replica.
type ReplicaForecast struct {
	Instance string   `json:"instance"`
	Slot     int      `json:"slot"`
	Verdict  Verdict  `json:"verdict"`
	To       stmt.Key `json:"to,omitzero"` // its next node
	WithData bool     `json:"with_data"`   // To has a copy of its disks
	// Loss is what its disks would lose if the node never returned. The next two fields are as in ReplicaCopies.
	Loss            world.Loss `json:"loss"`
	LossSince       int64      `json:"loss_since,omitempty"`
	UnsyncedSeconds int        `json:"unsynced_seconds,omitempty"`
	// NeedsAcceptLoss goes with NeedsOwner, as in ReplicaCopies.
	NeedsAcceptLoss bool `json:"needs_accept_loss,omitempty"`
	// LacksPack is true if only the dying node reports that it has the pack.
	LacksPack bool `json:"lacks_pack,omitempty"`
	// LacksSecrets is true if no other node has all its secrets. It then starts nowhere until its owner sends them.
	LacksSecrets bool `json:"lacks_secrets,omitempty"`
	// Obstacle and Why go with Waits. Why is for people.
	Obstacle Obstacle `json:"obstacle,omitempty"`
	Why      string   `json:"why,omitempty"`
}

// CopyForecast is about a slot that would lose one copy. If that is the holder's, it tells the state after the takeover.
type CopyForecast struct {
	Instance string   `json:"instance"`
	Slot     int      `json:"slot"`
	Holder   stmt.Key `json:"holder,omitzero"`
	InStep   int      `json:"standbys_in_step"` // the others
	Wanted   int      `json:"standbys_wanted"`
	To       stmt.Key `json:"to,omitzero"` // the node that would get a new copy
	AtOnce   bool     `json:"at_once"`     // otherwise after ReplaceAfter
	// WritesWait is true if the replica could confirm no write until a standby is in step.
	WritesWait bool `json:"writes_wait"`
	// Automatic is true if a standby would take over without the owner, should Holder die too before there is a new copy.
	Automatic bool `json:"automatic_takeover"`
	// HolderAbsent is true if Holder does not answer already. IsLast is true if then no other node that answers has a
	// whole copy.
	HolderAbsent bool `json:"holder_absent,omitempty"`
	IsLast       bool `json:"last_copy,omitempty"`
}

// VoterForecast is about the voters of a slot's copies, or with the slot -1 about those of a partition contract.
type VoterForecast struct {
	Instance string `json:"instance"`
	Slot     int    `json:"slot"`
	Voters   int    `json:"voters"`
	Left     int    `json:"left"`
	Majority bool   `json:"majority"`
}

// diedAt is the time of the death in a forecast. Zero would mean that the node answers.
const diedAt = time.Second

// ForecastDeath runs the plans of the other nodes on a copy of w in which node is dead. It assumes that they see
// what w shows, and that they all have the same takeover delay.
func ForecastDeath(w world.World, node stmt.Key) Forecast {
	after := withDead(w, node)
	f := Forecast{Replicas: []ReplicaForecast{}, Copies: []CopyForecast{}, RootKeyNodes: findRootKeyNodes(after)}
	if n := w.NodeRecord(node); n != nil {
		f.HasRootKey = n.Labels[nodelabel.RootKey] == nodelabel.RootKeyKept
	}
	var displaced []displacement
	for i := range w.Instances {
		s := world.ActiveSpec(&w.Instances[i])
		for _, c := range w.Claims[s.ID] {
			if c.Node == node && isDisplaced(w, s, c) {
				displaced = append(displaced, displacement{instance: &w.Instances[i], slot: c.Slot})
			}
		}
	}
	slices.SortFunc(displaced, func(a, b displacement) int { return a.key().Compare(b.key()) })
	for i := range displaced {
		displaced[i].judge(w, after, node)
	}
	rehearseTakeovers(&after, displaced)
	for _, d := range displaced {
		f.Replicas = append(f.Replicas, d.conclude(after, node))
	}
	for i, r := range f.Replicas {
		if r.Verdict == NeedsOwner {
			rehearseOrder(&after, world.ActiveSpec(displaced[i].instance), r.Slot, r.To)
		}
	}
	f.Voters = forecastVoters(after, node)
	for i := range w.Instances {
		s := world.ActiveSpec(&w.Instances[i])
		for slot := range s.Replicas {
			if d := after.CopiedSlot(s, slot); d.Holder != node && d.PartOf(node).HasCopy {
				f.Copies = append(f.Copies, rehearseNewCopy(&after, s, slot))
			}
		}
	}
	return f
}

// withDead returns a World whose claims may be changed. The nodes that were dead already have been so for long.
func withDead(w world.World, node stmt.Key) world.World {
	dead := map[stmt.Key]time.Duration{node: diedAt}
	for k := range w.Dead { // any order: entries are independent
		if k != node {
			dead[k] = diedAt - plan.ReplaceAfter
		}
	}
	w.Dead, w.Seen, w.Stale, w.Ranks = dead, map[stmt.Key]bool{}, nil, &world.Ranks{}
	for i := range w.Nodes {
		w.Seen[w.Nodes[i].Key] = !w.IsDead(w.Nodes[i].Key)
	}
	w.Claims, w.Copies = maps.Clone(w.Claims), maps.Clone(w.Copies)
	w.Recount()
	return w
}

// isDisplaced reports whether a slot depends on the node of c. A dead node keeps its claims after a takeover.
func isDisplaced(w world.World, s *appspec.Spec, c crdt.Claim) bool {
	if c.Slot >= s.Replicas || c.Phase == crdt.ClaimFailed || c.Phase == crdt.ClaimDraining {
		return false
	}
	if d := w.CopiedSlot(s, c.Slot); d.Exists() {
		return d.Holder == c.Node
	}
	return !w.IsDead(c.Node) || len(w.SlotHolders(s, w.Claims[s.ID], c.Slot)) == 0
}

// displacement is a replica on the dying node.
type displacement struct {
	instance *appspec.Spec
	slot     int
	pending  bool // other nodes would try to take it over
	out      ReplicaForecast
}

func (d displacement) key() plan.Slot { return plan.Slot{Instance: d.instance.ID, Slot: d.slot} }

// judge decides all that does not depend on the other displaced replicas.
func (d *displacement) judge(before, after world.World, dead stmt.Key) {
	s := world.ActiveSpec(d.instance)
	d.out = ReplicaForecast{Instance: s.ID, Slot: d.slot, Verdict: Waits, Loss: world.LossEverything, LacksSecrets: losesSecrets(before, s, dead)}
	claims, copied := after.Claims[s.ID], after.CopiedSlot(s, d.slot).Exists()
	if copied {
		// The holder's own report counts, because a death is no partition behind which it could go on.
		r, _ := before.CopiesOf(s, d.slot, 0)
		d.out.Loss, d.out.LossSince, d.out.UnsyncedSeconds = r.Loss, r.LossSince, r.UnsyncedSeconds
	}
	node, pinned := after.DeadVolumeHolder(s, claims, d.slot)
	switch holders := after.SlotHolders(s, claims, d.slot); {
	case len(holders) > 0: // it is moving there already
		d.out.Verdict, d.out.To = Restarts, holders[0].Node
	case after.MinorityReason(s) != "":
		d.out.Obstacle, d.out.Why = NoMajority, "each node "+after.MinorityReason(s)+", too few to run it"
	case pinned:
		d.out.Obstacle, d.out.Why = OnlyCopy, "only "+after.NodeName(node)+" has its data"
	case copied:
		r, _ := after.CopiesOf(s, d.slot, 0)
		d.pending = r.Automatic
	default:
		d.pending = world.IsRunnable(s)
	}
}

// conclude explains a replica that no node has taken over in the rehearsal.
func (d displacement) conclude(after world.World, dead stmt.Key) ReplicaForecast {
	s, out := world.ActiveSpec(d.instance), d.out
	switch data := after.CopiedSlot(s, d.slot); {
	case out.Verdict == Restarts || out.Obstacle != "":
	case data.Exists():
		r, _ := after.CopiesOf(s, d.slot, 0)
		if !r.Takeover.Node.IsZero() && !r.LacksRoom {
			out.Verdict, out.To, out.WithData, out.NeedsAcceptLoss = NeedsOwner, r.Takeover.Node, true, r.NeedsAcceptLoss
			if r.NeedsAcceptLoss && out.Loss == world.LossNothing { // a standby that is dead already may have the last writes
				out.Loss, out.LossSince = world.LossSinceTime, r.LossSince
			}
		} else if out.Obstacle, out.Why = NoRoom, after.WhyNoTakeover(s, data); out.Loss == world.LossEverything {
			out.Obstacle = OnlyCopy
		}
	case s.Phase != appspec.PhaseStopped:
		survey := world.Survey{World: after}
		out.Obstacle, out.Why = NoRoom, cmp.Or(survey.ExcessOf(s, d.slot).Why, shortageReason(after, s, "no other node").text)
	}
	if s.Phase == appspec.PhaseStopped {
		out.Verdict, out.Obstacle, out.Why = StaysOff, "", ""
	} else if out.Verdict == Restarts && out.LacksSecrets {
		out.Verdict, out.Obstacle, out.Why = Waits, NoSecrets, after.NodeName(out.To)+" would claim it, but no other node has its secrets"
	}
	hasPack := func(n crdt.Node) bool { return !after.IsDead(n.Key) && slices.Contains(n.Holds, s.Pack) }
	if n := after.NodeRecord(dead); n != nil && slices.Contains(n.Holds, s.Pack) {
		out.LacksPack = !slices.ContainsFunc(after.Nodes, hasPack)
	}
	return out
}

// forecastVoters lists the groups of voters that a dead node belongs to. It omits the copies that the node still holds.
func forecastVoters(w world.World, dead stmt.Key) []VoterForecast {
	out := []VoterForecast{}
	for _, e := range Electorates(w) {
		all := len(e.Spec.Voters)
		if slices.Contains(e.Dead, dead) {
			out = append(out, VoterForecast{Instance: e.Spec.ID, Slot: -1, Voters: all, Left: all - e.Away(), Majority: !e.Lost()})
		}
	}
	for i := range w.Instances {
		s := world.ActiveSpec(&w.Instances[i])
		for slot := range s.Replicas {
			d := w.CopiedSlot(s, slot)
			if d.Holder == dead || !world.PeerIn(d.Peers(), dead).Is(crdt.ListedVoter) {
				continue
			}
			voters := append(world.PeersWith(d.Peers(), crdt.ListedVoter), d.Holder)
			v := VoterForecast{Instance: s.ID, Slot: slot, Voters: len(voters)}
			v.Left = len(slices.DeleteFunc(voters, w.IsAbsent))
			v.Majority = 2*v.Left > v.Voters
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b VoterForecast) int {
		return plan.Slot{Instance: a.Instance, Slot: a.Slot}.Compare(plan.Slot{Instance: b.Instance, Slot: b.Slot})
	})
	return out
}

// findRootKeyNodes returns the nodes that answer, and report that they have the root key.
func findRootKeyNodes(w world.World) []stmt.Key {
	out := []stmt.Key{}
	for i := range w.Nodes {
		if n := &w.Nodes[i]; n.Labels[nodelabel.RootKey] == nodelabel.RootKeyKept && !w.IsDead(n.Key) {
			out = append(out, n.Key)
		}
	}
	return out
}

// losesSecrets reports whether s has a secret that no node would have without the dying one. No node can read the
// secrets of a confidential instance anyway.
func losesSecrets(w world.World, s *appspec.Spec, dying stmt.Key) bool {
	if w.Secrets == nil || s.IsConfidential() {
		return false
	}
	var hosts []stmt.Key
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed && c.Why().Code != codes.AwaitsSecrets {
			hosts = append(hosts, c.Node)
		}
	}
	answers := func(k stmt.Key) bool { return !w.IsAbsent(k) }
	survives := func(k stmt.Key) bool { return k != dying && answers(k) }
	return slices.ContainsFunc(w.Secrets(s.ID), func(secret crdt.Secret) bool {
		sources := slices.Concat(hosts, secret.To)
		if secret.Name == appspec.BackupsSecret || slices.ContainsFunc(sources, survives) { // guests start without the former
			return false
		}
		// Standbys fetch the secrets in advance, but publish nothing about that.
		return !slices.ContainsFunc(sources, answers) || !slices.ContainsFunc(w.Standbys(s), survives)
	})
}
