package plan

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// KeyKeeperMemory is the memory of a key keeper, in bytes. That small VM holds the keys of one owner's
// confidential instances, so that their replicas can start while the owner is away.
const KeyKeeperMemory = 256 << 20

// KeyDuty is a confidential instance whose key a key keeper on this node should hold.
type KeyDuty struct {
	Instance string
	Pack     string // the key keeper boots from this pack's base
	HasRoom  bool   // for one more key keeper of the instance's owner
}

// hardwareReason explains why n lacks the processor that s asks for. It is empty if n has it.
func hardwareReason(n *crdt.Node, s *appspec.Spec) string {
	switch {
	case s.Labels[nodelabel.Confidential] != "" && n.Labels[nodelabel.Confidential] == "":
		return "has no hardware for confidential guests (AMD SEV-SNP), or runs formd without it"
	case s.Labels[nodelabel.TEE] == nodelabel.TEESNP && n.Labels[nodelabel.TEE] == nodelabel.TEESimulated:
		return "only simulates the hardware for confidential guests, and the instance does not allow that"
	}
	return ""
}

// MayKeepKeys reports whether a node is able and willing to run a key keeper for s.
func (w World) MayKeepKeys(s *appspec.Spec, node stmt.Key) bool {
	n := w.nodeRecord(node)
	isAble := s.Grant != nil && n != nil && n.Labels[nodelabel.Confidential] != "" && hardwareReason(n, s) == ""
	return isAble && w.MayRun(s, node) && nodelabel.Welcomes(n.Labels, s)
}

// KeyKeepers returns, sorted, the live nodes that should run a key keeper for s, also while s is stopped. They are
// the nodes that have a replica or a copy, the voters and the standbys. Without copies, one spare is among them.
func (w World) KeyKeepers(s *appspec.Spec) []stmt.Key {
	if s.Grant == nil {
		return nil
	}
	nodes := slices.Clone(w.copyMembers(s))
	if s.HasCopies() {
		nodes = append(nodes, s.Voters...)
	}
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed {
			nodes = append(nodes, c.Node)
		}
	}
	if spares := w.spareNodes(s, w.Claims[s.ID]); len(spares) > 0 { // copyMembers has all standbys of copies
		nodes = append(nodes, spares[0])
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.DeleteFunc(slices.Compact(nodes), func(k stmt.Key) bool { return w.isDead(k) || !w.MayKeepKeys(s, k) })
}

// planKeyDuties lists the instances for this node's key keepers, and fetches their packs.
func (p *planner) planKeyDuties() {
	if p.self == nil || p.self.Labels[nodelabel.Confidential] == "" {
		return
	}
	for i := range p.World.Instances {
		s := &p.World.Instances[i]
		isAllowed := p.World.MayKeepKeys(s, p.Self) && p.acceptsOwner(s) && unsupportedReason(s) == "" && !p.survey.isWhollyOverQuota(s)
		if !isAllowed || !slices.Contains(p.World.KeyKeepers(s), p.Self) {
			continue
		}
		duty, need := KeyDuty{Instance: s.ID, Pack: s.Pack}, crdt.Resources{Memory: KeyKeeperMemory}
		if whyUndoneElsewhere(s, p.World.Claims[s.ID]) != "" { // the release's base may be what fails
			duty.Pack = s.Fallback.Pack
		}
		duty.HasRoom = max(p.ownUsage.Memory, p.reservedTotal.Memory)+need.Memory <= p.self.Total.Memory && p.limitReason(p.self, s, need, "") == ""
		p.fetchSparePack(duty.Pack)
		p.out.KeyDuties = append(p.out.KeyDuties, duty)
	}
}

// votersWithoutKeys warns if too few of the signed voters can hold the key for a guest to get enough answers.
func (w World) votersWithoutKeys(s *appspec.Spec) cause {
	if s.Grant == nil || !s.HasCopies() || len(s.Voters) == 0 {
		return cause{}
	}
	able := lists.Count(s.Voters, func(k stmt.Key) bool { return w.MayKeepKeys(s, k) })
	if 2*able > len(s.Voters) {
		return cause{}
	}
	return cause{codes.Ready, fmt.Sprintf("only %d of its %d voters can run confidential guests, so each start needs form secret sync %s; choose others with --voters", able, len(s.Voters), s.Name)}
}

// isLockedOut reports whether a confidential guest waits for its key or for another disk. That is no fault of its
// release or its node, and the owner can end the wait at any time.
func (vm VMStatus) isLockedOut() bool {
	return vm.Phase != VMFailed && (vm.Why.Code == codes.AwaitsKey || vm.Why.Code == codes.OlderDisk)
}
