package world

import (
	"fmt"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MinorityReason is not empty if this node sees at most half of the voters of s. No replica of s
// may start here then.
func (w World) MinorityReason(s *appspec.Spec) string {
	if !CountsVoters(s) {
		return ""
	}
	seen := lists.Filter(s.Voters, func(k stmt.Key) bool { return w.Seen[k] })
	return TooFewVotersReason(len(seen), s)
}

// LostMajorityReason is not empty if at least half of the voters of s are known to be dead or gone.
// A running replica must stop then. Unlike in MinorityReason, a voter that has not answered yet
// counts as alive; otherwise a restart of this node would stop its replicas.
func (w World) LostMajorityReason(s *appspec.Spec) string {
	if !CountsVoters(s) {
		return ""
	}
	absent := lists.Filter(s.Voters, w.IsAbsent)
	return TooFewVotersReason(len(s.Voters)-len(absent), s)
}

// TooFewVotersReason is not empty unless seen is a majority of the voters of s.
func TooFewVotersReason(seen int, s *appspec.Spec) string {
	if 2*seen > len(s.Voters) {
		return ""
	}
	return fmt.Sprintf("sees %d of %d voters", seen, len(s.Voters))
}
