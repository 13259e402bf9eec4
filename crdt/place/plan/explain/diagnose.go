package explain

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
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
	return world.TooFewVotersReason(len(e.Spec.Voters)-e.Away(), e.Spec) != ""
}

// Electorates lists, by ID, the instances that are not stopped and whose contract counts voters.
func Electorates(w world.World) []VoterHealth {
	var out []VoterHealth
	for i := range w.Instances {
		s := &w.Instances[i]
		if !world.CountsVoters(s) || s.Phase == appspec.PhaseStopped {
			continue
		}
		e := VoterHealth{Spec: s}
		for _, k := range s.Voters {
			switch n := w.NodeRecord(k); {
			case n == nil:
				e.Gone = append(e.Gone, k)
			case w.IsDead(k):
				e.Dead = append(e.Dead, k)
			case s.Partition == appspec.PartitionFence && nodelabel.Unwritable(n.Labels):
				e.Full = append(e.Full, k)
			}
		}
		out = append(out, e)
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
func CountReplicas(w world.World) (out ReplicaCounts) {
	survey := world.Survey{World: w} // for its quotas
	for i := range w.Instances {
		s := world.ActiveSpec(&w.Instances[i])
		if s.Phase == appspec.PhaseStopped {
			continue
		}
		out.Wanted += s.Replicas
		claims := w.WithoutStale(w.Claims[s.ID])
		for slot := range s.Replicas {
			if c, ok := w.DisplayedClaim(s, claims, slot); ok && c.Ready {
				out.Ready++
			} else if over := survey.ExcessOf(s, slot); over.Why != "" && !over.Change {
				out.OverQuota++
			}
		}
	}
	return out
}
