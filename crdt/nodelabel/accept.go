package nodelabel

import (
	"encoding/hex"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Accept is the node label that lists the owners whose instances the node runs, so that other
// nodes do not wait for it in vain. The value is "any", or "keys:" and the first 16 hex digits of
// each owner's key. A node without the label accepts all owners.
const Accept = "formd.accept"

// MaxAcceptKeys bounds the keys in an Accept.
const MaxAcceptKeys = 32

// AcceptOf returns the value of Accept for a list of owners, or "any" if anybody is true.
// It lists at most MaxAcceptKeys owners.
func AcceptOf(anybody bool, owners []stmt.Key) string {
	if anybody {
		return "any"
	}
	words := lists.Map(owners[:min(len(owners), MaxAcceptKeys)], func(k stmt.Key) string { return hex.EncodeToString(k[:8]) })
	slices.Sort(words)
	return "keys:" + strings.Join(words, ",")
}

// acceptInvited starts the Accept of a node that accepts all owners except the public members, and
// of those the ones that follow.
const acceptInvited = "invited+"

// AcceptInvitedOf returns the value of Accept for all owners without a budget, and for more.
func AcceptInvitedOf(more []stmt.Key) string { return acceptInvited + AcceptOf(false, more) }

// AcceptsInvited reports whether AcceptInvitedOf made the label.
func AcceptsInvited(label string) bool { return strings.HasPrefix(label, acceptInvited) }

// AcceptsOwnerOf is Accepts for the owner of s, who may be a public member.
func AcceptsOwnerOf(label string, s *appspec.Spec) bool {
	if s.OwnerIsPublic {
		label = strings.TrimPrefix(label, acceptInvited)
	}
	return Accepts(label, s.Owner)
}

// Accepts reports whether a node with this Accept runs instances of owner. The zero key
// stands for an owner who is on no list.
func Accepts(label string, owner stmt.Key) bool {
	list, ok := strings.CutPrefix(label, "keys:")
	return !ok || slices.Contains(strings.Split(list, ","), hex.EncodeToString(owner[:8]))
}
