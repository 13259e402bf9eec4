package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// VoterHealth is what this node knows about the voters of an instance.
type VoterHealth struct {
	Spec *appspec.Spec
	Dead []stmt.Key // confirmed by this node, in the spec's order
	Gone []stmt.Key // no longer member nodes, or away for so long that they do not count
	Full []stmt.Key // under PARTITION fence: alive, but unable to write their votes to disk
}

// Away returns the number of voters that cannot vote.
func (e VoterHealth) Away() int { return len(e.Dead) + len(e.Gone) + len(e.Full) }

// Lost reports whether no majority is left. As far as this node can see, no replica runs then.
func (e VoterHealth) Lost() bool {
	return tooFewVotersReason(len(e.Spec.Voters)-e.Away(), e.Spec) != ""
}

// Electorates lists, by ID, the instances that are not stopped and whose contract counts voters.
func (w World) Electorates() []VoterHealth {
	var out []VoterHealth
	for i := range w.Instances {
		s := &w.Instances[i]
		if !countsVoters(s) || s.Phase == appspec.PhaseStopped {
			continue
		}
		e := VoterHealth{Spec: s}
		for _, k := range s.Voters {
			switch n := w.nodeRecord(k); {
			case n == nil:
				e.Gone = append(e.Gone, k)
			case w.isDead(k):
				e.Dead = append(e.Dead, k)
			case s.Partition == appspec.PartitionFence && nodelabel.Unwritable(n.Labels):
				e.Full = append(e.Full, k)
			}
		}
		out = append(out, e)
	}
	return out
}

// Overrun describes an owner whose instances exceed its quota.
type Overrun struct {
	Owner     stmt.Key
	Over, All int    // numbers of replicas
	Why       string // for the first replica that is over
}

// Overruns lists the owners that are over their quotas, by key.
func (w World) Overruns() []Overrun {
	var owners []stmt.Key
	for i := range w.Instances {
		owners = append(owners, w.Instances[i].Owner)
	}
	slices.SortFunc(owners, stmt.Key.Compare)
	var out []Overrun
	for _, k := range slices.Compact(owners) {
		over := w.overQuota(k)
		if len(over) == 0 {
			continue
		}
		o := Overrun{Owner: k, Over: len(over)}
		for _, sh := range w.quotaShares(k) {
			o.All++
			e := over[slotID{sh.spec.ID, sh.slot}]
			if o.Why == "" {
				o.Why = e.why
			}
		}
		out = append(out, o)
	}
	return out
}

// ReplicaCounts counts the replicas that owners want.
type ReplicaCounts struct {
	Wanted    int
	Ready     int // wanted replicas that serve
	OverQuota int // wanted replicas that do not serve and are over quota
}

// CountReplicas counts the replicas of all instances that are not stopped.
func (w World) CountReplicas() (out ReplicaCounts) {
	survey := Survey{World: w} // for its quotas
	for i := range w.Instances {
		s := activeSpec(&w.Instances[i])
		if s.Phase == appspec.PhaseStopped {
			continue
		}
		out.Wanted += s.Replicas
		claims := w.WithoutStale(w.Claims[s.ID])
		for slot := range s.Replicas {
			if c, ok := w.displayedClaim(s, claims, slot); ok && c.Ready {
				out.Ready++
			} else if over := survey.excessOf(s, slot); over.why != "" && !over.change {
				out.OverQuota++
			}
		}
	}
	return out
}
