package phrase

import (
	"regexp"
	"strings"

	"github.com/formthefog/formation/internal/codes"
)

// errorChain matches the layers of an error about a statement, and the kinds that its cause repeats.
var errorChain = regexp.MustCompile(`\b(membership|admit|member statement \w+|stmt(: expired|: invalid ticket)?|crdt(: author is over its quota)?): `)

// Cause reduces the text of an error about a statement to its cause.
func Cause(text string) string { return errorChain.ReplaceAllString(text, "") }

// refusedInvite matches the start of a peer's reason for not accepting an invite.
var refusedInvite = regexp.MustCompile(`^the invite of \w+`)

// Refusal rewords a peer's reason for refusing a membership statement. Peers send
// the text of a Go error, in which a revoked invite also counts as expired. Other reasons are
// returned unchanged.
func Refusal(reason string) string {
	if codes.FromText(reason).Code != codes.BadMembership {
		return reason
	}
	text := refusedInvite.ReplaceAllString(Cause(reason), "the invite in the ticket")
	return strings.NewReplacer(
		"the invite in the ticket was revoked", "the ticket was revoked",
		"this node's clock", "the peer's clock",
		" members by one invite", " members have joined with the ticket, which is the limit",
	).Replace(text)
}
