// Package admin manages a network's nodes, members, invites and quotas, and an owner's devices.
//
// A function whose name starts with Plan changes nothing, so that a front end can ask first. The nodes decide whether
// the caller's key may sign a change.
package admin

import (
	"context"
	"crypto/ed25519"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MemberNodeName returns a member's node name, or "" if the member is not a node or has no name.
func MemberNodeName(ctx context.Context, c *client.Client, m api.Member) string {
	if name := c.NodeName(ctx, m.Key); name != m.Key.Short() && slices.Contains(m.Roles, string(stmt.RoleNode)) {
		return name
	}
	return ""
}

// matchesKey reports whether a user's word is a key, or the end of that key.
func matchesKey(word string, key stmt.Key) bool {
	return len(word) >= 4 && strings.HasSuffix(key.String(), strings.TrimPrefix(word, "…"))
}

// FindMember returns the member with this peer ID, end of a peer ID, or node name.
func FindMember(ctx context.Context, c *client.Client, name string) (api.Member, error) {
	list, err := c.API().Members(ctx)
	if err != nil {
		return api.Member{}, err
	}
	found := lists.Filter(list, func(m api.Member) bool {
		return matchesKey(name, m.Key) || name != "" && name == MemberNodeName(ctx, c, m)
	})
	switch len(found) {
	case 0:
		return api.Member{}, usererr.Errorf(api.ExitNotFound, "%q is not a member of this network", name).Hint("to list the members: {form member ls}")
	case 1:
		return found[0], nil
	}
	return api.Member{}, usererr.Errorf(api.ExitUsage, "%q matches %d members", name, len(found)).Hint("use the whole peer ID: {form member ls}")
}

// PreviousQuota returns the limits that applied to an owner so far. For a removed owner, the
// network forgets the limits that the root key set, but keeps those of the owner's tickets.
func PreviousQuota(ctx context.Context, c *client.Client, key stmt.Key) (q api.Quota, byTicket bool, err error) {
	list, err := c.API().Members(ctx)
	if err != nil {
		return q, false, err
	}
	at := slices.IndexFunc(list, func(m api.Member) bool { return m.Key == key })
	if at < 0 {
		return q, false, nil
	}
	isOwner := func(role string) bool { return role == string(stmt.RoleOwner) || role == string(stmt.RoleOperator) }
	if slices.ContainsFunc(list[at].Roles, isOwner) {
		return list[at].Quota, false, nil
	}
	invites, err := Invites(ctx, c)
	if err != nil {
		return q, false, err
	}
	for _, i := range invites {
		if !slices.Contains(i.Members, key) || !slices.ContainsFunc(i.Roles, isOwner) {
			continue
		}
		if !byTicket {
			q, byTicket = i.Quota, true
		}
		q = api.Quota(stmt.Quota(q).Join(stmt.Quota(i.Quota)))
	}
	return q, byTicket, nil
}

// noteTickets names the removed member's tickets that are still valid. Anyone who has such a ticket
// can join again with a new key.
func noteTickets(ctx context.Context, c *client.Client, m api.Member) error {
	list, err := Invites(ctx, c)
	if err != nil {
		return err
	}
	for _, i := range list {
		came := slices.ContainsFunc(m.Admissions, func(ad api.MemberAdmission) bool { return ad.Invite != nil && *ad.Invite == i.Invite })
		if came && !i.Revoked && i.Expires != nil && i.Expires.After(time.Now()) {
			progress.Note(ctx, client.KindMembers, "its ticket is valid until %s, so the same person can join with a new key; to revoke it: {form member invite rm %s}",
				phrase.Time(i.Expires), i.Invite)
		}
	}
	return nil
}

// findInvite resolves name, which is a ticket, an invite's key or the end of that key. The node
// need not know a ticket or a whole key.
func findInvite(ctx context.Context, c *client.Client, name string) (api.InviteInfo, error) {
	list, err := Invites(ctx, c)
	if err != nil {
		return api.InviteInfo{}, err
	}
	if stmt.HasTicketPrefix(name) {
		t, err := stmt.ParseTicket(name)
		if err != nil {
			return api.InviteInfo{}, usererr.Errorf(api.ExitUsage, "%w", err)
		}
		if len(t.InviteSeed) == 0 {
			return api.InviteInfo{}, usererr.Errorf(api.ExitUsage, "the ticket has no invite, because its network is open")
		}
		if network, err := c.Network(ctx); err != nil || network != t.Network() {
			return api.InviteInfo{}, usererr.Errorf(api.ExitUsage, "the ticket is for another network, %q", t.Name)
		}
		name = stmt.KeyOf(ed25519.NewKeyFromSeed(t.InviteSeed)).String()
	}
	found := lists.Filter(list, func(i api.InviteInfo) bool { return matchesKey(name, i.Invite) })
	if len(found) == 1 {
		return found[0], nil
	}
	if len(found) > 1 {
		return api.InviteInfo{}, usererr.Errorf(api.ExitUsage, "%q matches %d tickets", name, len(found)).Hint("use the whole key: {form member invite ls}")
	}
	key, err := stmt.ParseKey(name)
	if err != nil {
		return api.InviteInfo{}, usererr.Errorf(api.ExitNotFound, "this node knows no ticket %q", name).
			Hint("to list the tickets: {form member invite ls}").Hint("or pass the whole ticket")
	}
	return api.InviteInfo{Invite: key}, nil
}
