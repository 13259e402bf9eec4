package rootkey

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Defaults and limits of invites.
const (
	defaultInviteTTL   = 24 * time.Hour
	publicInviteTTL    = 30 * 24 * time.Hour
	maxInviteTTL       = 366 * 24 * time.Hour
	defaultPublicLimit = 1000
	maxPublicLimit     = 16384
)

// CheckInvite checks what does not depend on the network, and returns the request's roles.
func CheckInvite(r api.InviteRequest) ([]stmt.Role, error) {
	roles := []stmt.Role{}
	for _, w := range r.Roles {
		role := stmt.Role(w)
		if role != stmt.RoleNode && role != stmt.RoleOperator && role != stmt.RoleOwner {
			return nil, api.Problemf(api.ExitUsage, "%q is not a role: node, operator or owner", w)
		}
		roles = append(roles, role)
	}
	switch q := r.Quota; {
	case r.Seconds < 0 || r.Seconds > int64(maxInviteTTL/time.Second):
		return nil, api.Problemf(api.ExitUsage, "an invite lasts from 1 s to %d s", int64(maxInviteTTL/time.Second))
	case len(r.Operators) > stmt.MaxOperators:
		return nil, api.Problemf(api.ExitUsage, "%d operators given; at most %d are allowed", len(r.Operators), stmt.MaxOperators)
	case len(r.Operators) > 0 && len(roles) > 0 && !slices.Contains(roles, stmt.RoleNode):
		return nil, api.Problemf(api.ExitUsage, "an operator runs nodes, but this invite admits no nodes").WithHint("add --role node, or omit --operator")
	case q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0:
		return nil, api.Problemf(api.ExitUsage, "a quota cannot be negative")
	case q != api.Quota{} && len(roles) > 0 && !slices.ContainsFunc(roles, func(r stmt.Role) bool { return r != stmt.RoleNode }):
		return nil, api.Problemf(api.ExitUsage, "a quota limits owners, but this invite admits no owners").WithHint("add --role owner, or omit the quota")
	case !r.Public && (r.Budget != 0 || r.Limit != 0):
		return nil, api.Problemf(api.ExitUsage, "only a public ticket has a budget of state and its own limit of members").
			WithHint("add --public, or omit --max-state and --max-members")
	}
	return roles, nil
}

// NewInviteBody fills the defaults into a request. roles are those from CheckInvite. A node can get any app's
// secrets, so a request admits nodes only if it names them, their operators, or the public.
func NewInviteBody(r api.InviteRequest, roles []stmt.Role, now time.Time) stmt.InviteBody {
	if len(roles) == 0 && (r.Public || len(r.Operators) > 0) {
		roles = []stmt.Role{stmt.RoleNode, stmt.RoleOwner}
	} else if len(roles) == 0 {
		roles = []stmt.Role{stmt.RoleOwner}
	}
	body, ttl := stmt.InviteBody{Roles: roles, Quota: stmt.Quota(r.Quota)}, defaultInviteTTL
	if r.Public {
		body.Public, body.Budget, body.Limit = true, cmp.Or(r.Budget, crdt.DefaultBudget), uint32(cmp.Or(r.Limit, defaultPublicLimit))
		ttl = publicInviteTTL
	}
	body.Expires = now.Add(cmp.Or(time.Duration(r.Seconds)*time.Second, ttl)).Unix()
	return body
}

// MakePublic checks the request for a public ticket, and makes the network public. older names the nodes
// below nodelabel.ProtocolFloor, and is empty if there are none.
func (r Rules) MakePublic(ctx context.Context, req api.InviteRequest, older string) error {
	if err := r.requireKey("make a public ticket"); err != nil {
		return err
	}
	switch v := r.State.View(); {
	case req.Limit < 0 || req.Limit > maxPublicLimit:
		return api.Problemf(api.ExitUsage, "a public ticket admits from 1 to %d members", maxPublicLimit)
	case len(req.Operators) > 0 || slices.Contains(req.Roles, string(stmt.RoleOperator)):
		return api.Problemf(api.ExitUsage, "a public ticket neither names nor admits operators").WithHint("omit --operator and --role operator")
	case v.AnyOwner():
		return api.Problemf(api.ExitNotAllowed, "this node has accept = any, which admits owners without a ticket and without a budget").
			WithHint(`admit the present owners with form member add KEY, set accept = ["public"], and restart formd`)
	case older != "" && !v.Public(): // afterwards doctor warns, and a renewal must not fail
		return api.Problemf(api.ExitFailed, "these nodes run an older formd, which may not limit what public members store: %s", older).
			WithHint("upgrade them, or remove them with form node forget")
	}
	if err := checkBudget(cmp.Or(req.Budget, crdt.DefaultBudget)); err != nil {
		return err
	}
	return r.State.MakePublic(ctx)
}

// WithInvite returns t with a new invite in place of its own.
func WithInvite(t stmt.Ticket, root ed25519.PrivateKey, body stmt.InviteBody) (_ stmt.Ticket, err error) {
	t.InviteSeed = make([]byte, ed25519.SeedSize)
	rand.Read(t.InviteSeed) // never fails (crypto/rand)
	t.Invite, err = stmt.NewInvite(root, t.Network(), t.InviteSeed, body)
	return t, err
}
