package crdt

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Limits that every replica enforces on every author.
const (
	// MaxInstances is how many instances one owner may have.
	MaxInstances = 256
	// MaxOps is how many keys one spec statement may set.
	MaxOps = 64
	// MaxDelegates is how many keys besides the owner may change one instance.
	MaxDelegates = 8
	// MaxBasesPerPublisher is how many base names one key may publish.
	MaxBasesPerPublisher = 64
	// MaxDocBytes is the size of one epoch's statements beyond which a replica refuses further
	// changes.
	MaxDocBytes = 4 * RerootBytes
)

// When an author exceeds its limit of claims, bases or documents, a State keeps those with the
// lowest names. The result therefore does not depend on the order of arrival. Each limit applies to
// one key, so no author can push out another author's statements.
const (
	// Nodes that have not heard from each other can each accept instances and secrets up to an owner's limit.
	// The merge has room for two such sets, so that nothing is pushed out when the nodes meet.
	maxLiveInstances = 2 * MaxInstances
	maxStoredSecrets = 2 * maxOwnerSecrets
	// maxDocs is the most documents stored for one owner. It includes unlisted ones, because a
	// document may arrive before the owner statement that lists it.
	maxDocs = maxLiveInstances + 64
	// maxPerInvite is the most keys that one invite admits. Keeping the lowest keys would be wrong
	// here: anybody with the ticket could choose low keys and push out members. So the limit
	// applies only at the node that first receives an admission, like the invite's expiry.
	// Admissions that a member relays are accepted up to maxPerInviteRelayed.
	maxPerInvite        = 4096
	maxPerInviteRelayed = 4 * maxPerInvite
)

// stateLimits are the limits of a State. Tests use smaller ones.
type stateLimits struct {
	claims  int // of one node
	bases   int // of one publisher
	vouches int // of one key
	docs    int // of one owner
	owner   int // owner statements of one owner
	invited int // admissions by one invite that first arrive here
	relayed int // admissions by one invite in total

	round, roundZero, roundsAfter int // see fullRound, fullRoundZero and roundsAfter
}

var defaultLimits = stateLimits{
	claims: MaxClaimsPerNode, bases: MaxBasesPerPublisher, vouches: MaxVouches, docs: maxDocs,
	owner: maxOwnerStatements, round: fullRound, roundZero: fullRoundZero, roundsAfter: roundsAfter,
	invited: maxPerInvite, relayed: maxPerInviteRelayed,
}

// inviteLimit returns the limit of admissions by one invite. own is the invite's own limit, or 0. now
// is zero for a relayed admission.
func (q stateLimits) inviteLimit(own int, now time.Time) int {
	if now.IsZero() {
		return cmp.Or(2*own, q.relayed)
	}
	return cmp.Or(own, q.invited)
}

// compareNames orders the claims of one node.
func (k claimKey) compareNames(o claimKey) int {
	return cmp.Or(compareDocs(k.doc, o.doc), k.owner.Compare(o.owner), cmp.Compare(k.slot, o.slot))
}

// makeClaimRoom evicts the node's highest claim if needed, or returns ErrQuota if k is the highest.
func (s *State) makeClaimRoom(k claimKey) error {
	held := s.byNode.get(k.node)
	if len(held) < s.limits.claims {
		return nil
	}
	last := slices.MaxFunc(held, func(a, b *claimReg) int { return a.key.compareNames(b.key) })
	if k.compareNames(last.key) > 0 {
		return fmt.Errorf("%w: %d claims of %s", ErrQuota, len(held), k.node)
	}
	s.dropClaim(last.key)
	return nil
}

// makeBaseRoom is like makeClaimRoom, for the name of a base.
func (s *State) makeBaseRoom(k baseKey) error {
	names := s.baseNames[k.publisher]
	if len(names) < s.limits.bases {
		return nil
	}
	last := slices.Max(names)
	if k.name > last {
		return fmt.Errorf("%w: %d bases of %s", ErrQuota, len(names), k.publisher)
	}
	s.dropBase(baseKey{k.publisher, last})
	return nil
}

// makeDocRoom is like makeClaimRoom, for a document. It evicts unlisted documents first; there is
// room for all listed ones.
func (s *State) makeDocRoom(id appspec.DocID, owner stmt.Key) error {
	docs := s.docsOf[owner]
	if len(docs) < s.limits.docs {
		return nil
	}
	o := s.owners[owner]
	isUnlisted := func(d appspec.DocID) bool { return o == nil || !o.live[d] }
	compare := func(a, b appspec.DocID) int {
		return cmp.Or(lists.CompareBools(isUnlisted(a), isUnlisted(b)), compareDocs(a, b))
	}
	last := id
	for d := range docs { // any order: the last
		if compare(d, last) > 0 {
			last = d
		}
	}
	if last == id {
		return fmt.Errorf("%w: %d documents of %s", ErrQuota, len(docs), owner)
	}
	s.dropDoc(s.docs.get(last))
	return nil
}
