package world

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// FloorStride divides every appspec.Takeover.Floor. It is more generations than the absent nodes can use up among
// themselves, so two claims lie in different strides only if a restore came between them.
const FloorStride = 1 << 20

// Replaced returns the dead node whose slot c has taken, or the zero key. startedEmpty is true if that node has files of
// the replica which the node of c did not get. Both end when the dead node returns or is removed.
func Replaced(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, isDead func(stmt.Key) bool) (node stmt.Key, startedEmpty bool) {
	if isDead(c.Node) {
		return node, false
	}
	for _, former := range claims {
		if former.Slot != c.Slot || former.Generation >= c.Generation || !isDead(former.Node) {
			continue
		}
		isRestored := former.Generation/FloorStride != c.Generation/FloorStride
		node = former.Node
		if HasStarted(c) && !isRestored && hasOnlyCopy(s, former) {
			return node, true
		}
	}
	return node, false
}

// hasOnlyCopy reports whether the disk of a claim may have files that a takeover leaves behind. A replica with volumes
// is never taken over without them. For even generations, see plan/takeback.go.
func hasOnlyCopy(s *appspec.Spec, c crdt.Claim) bool {
	return HasStarted(c) && c.Copy == nil && !KeepsData(s.Labels, s.Env) && (!HasSingleReplica(s) || c.Generation%2 == 1)
}
