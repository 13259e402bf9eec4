package plan

import "github.com/formthefog/formation/crdt"

// A node whose host is about to shut down hands its running copied replicas over, as in a drain. Its
// other replicas stay, because they start again with their disks after a reboot.

// LeavingLabel is set to LeavingNow by such a node, and is absent otherwise. No replica moves there.
const (
	LeavingLabel = "formd.leaving"
	LeavingNow   = "now"
)

// leavesWithHost reports whether a copied replica moves because this node's host shuts down.
func (p *planner) leavesWithHost(s *crdt.Spec) bool { return p.Leaving && s.Phase != crdt.PhaseStopped }
