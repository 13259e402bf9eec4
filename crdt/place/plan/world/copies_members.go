package world

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MayKeepData reports whether n runs VMs at all, and only its size or its processor could keep it from running s.
func (w World) MayKeepData(s *appspec.Spec, n *crdt.Node) bool {
	return n.Total.Memory > 0 && nodelabel.Welcomes(n.Labels, s) && !w.IsDataExcluded(s, n)
}

// KeepsCopies reports whether n, which may be nil, can keep copies of disks and vote on them.
func KeepsCopies(n *crdt.Node) bool {
	return n != nil && n.Labels[nodelabel.Copies] == nodelabel.CopiesKept
}

// IsDataExcluded is IsExcluded for the disks of s, which a node of any architecture can keep.
func (w World) IsDataExcluded(s *appspec.Spec, n *crdt.Node) bool {
	if arch := place.ArchOf(s.Labels); arch != place.ArchOf(n.Labels) && KeepsCopies(n) {
		n = new(*n)
		n.Labels = maps.Clone(n.Labels)
		n.Labels[place.ArchLabel] = arch
	}
	return w.IsExcluded(s, n)
}

// IndexOfPeer returns -1 for a node that is not among peers.
func IndexOfPeer(peers []crdt.CopyPeer, k stmt.Key) int {
	return slices.IndexFunc(peers, func(p crdt.CopyPeer) bool { return p.Node == k })
}

// PeerIn returns the zero value for a node that is not among peers.
func PeerIn(peers []crdt.CopyPeer, k stmt.Key) crdt.CopyPeer {
	if at := IndexOfPeer(peers, k); at >= 0 {
		return peers[at]
	}
	return crdt.CopyPeer{}
}

// IsPairWithoutVolumes reports whether a slot has two members, and nothing but its disk to lose.
func IsPairWithoutVolumes(s *appspec.Spec, d CopiedSlot) bool {
	return len(d.Parts) == 2 && s.HasCopies() && s.Replicate != appspec.ReplicateStrict && !KeepsData(s.Labels, s.Env) &&
		!CountsVoters(s) && !s.IsConfidential() && s.Restores[d.Slot].ID == ""
}

// NeedsNoOrder reports whether the standby of a pair gives itself the order if the holder dies.
func NeedsNoOrder(s *appspec.Spec, d CopiedSlot) bool {
	holder, hasClaim := d.HolderClaim()
	return hasClaim && IsPairWithoutVolumes(s, d) && IsKnownToLackData(holder) && s.Phase != appspec.PhaseStopped
}

// CopyStandbys returns the nodes that keep a copy of a slot's disks, or are to get one. They may have
// the instance's secrets and the slot's SSH host key. While the holder answers, only it names them.
func (w World) CopyStandbys(s *appspec.Spec, slot int) []stmt.Key {
	d := w.CopiedSlot(s, slot)
	all := PeersWith(d.Peers(), crdt.WantedStandby|crdt.ListedStandby)
	if _, live := w.LiveHolder(d); !live {
		for _, c := range d.Parts {
			if c.Copy.HasCopy {
				all = append(all, c.Node)
			}
		}
	}
	return lists.Filter(lists.Unique(all), func(k stmt.Key) bool { return w.NodeRecord(k) != nil && w.MayRun(s, k) })
}

// AllCopyStandbys returns the CopyStandbys of all slots of s, each once.
func (w World) AllCopyStandbys(s *appspec.Spec) []stmt.Key {
	if len(w.Copies[s.ID]) == 0 {
		return nil
	}
	var out []stmt.Key
	for slot := range ActiveSpec(s).Replicas {
		out = append(out, w.CopyStandbys(s, slot)...)
	}
	slices.SortFunc(out, stmt.Key.Compare)
	return slices.Compact(out)
}
