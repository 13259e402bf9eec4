package client

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// MemberNodeName returns a member's node name, or "" if the member is not a node or has no name.
func (c *Client) MemberNodeName(ctx context.Context, m api.Member) string {
	if name := c.NodeName(ctx, m.Key); name != m.Key.Short() && slices.Contains(m.Roles, string(stmt.RoleNode)) {
		return name
	}
	return ""
}

// FindMember returns the member with this peer ID, end of a peer ID, or node name.
func (c *Client) FindMember(ctx context.Context, name string) (api.Member, error) {
	list, err := c.API().Members(ctx)
	if err != nil {
		return api.Member{}, err
	}
	var found []api.Member
	for _, m := range list {
		if id := m.Key.String(); id == name || len(name) >= 4 && strings.HasSuffix(id, strings.TrimPrefix(name, "…")) || name != "" && name == c.MemberNodeName(ctx, m) {
			found = append(found, m)
		}
	}
	switch len(found) {
	case 0:
		return api.Member{}, usererr.Errorf(api.ExitNotFound, "%q is not a member of this network", name).Hint("to list the members: form member ls")
	case 1:
		return found[0], nil
	}
	return api.Member{}, usererr.Errorf(api.ExitUsage, "%q matches %d members", name, len(found)).Hint("use the whole peer ID: form member ls")
}

// PreviousQuota returns the limits that applied to an owner so far. For a removed owner, the
// network forgets the limits that the root key set, but keeps those of the owner's tickets.
func (c *Client) PreviousQuota(ctx context.Context, key stmt.Key) (q api.Quota, byTicket bool, err error) {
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
	invites, err := c.Invites(ctx)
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

// ExceededLimits describes each limit in most that uses exceeds.
func ExceededLimits(uses, most api.Quota) (over []string) {
	for _, x := range []struct {
		what      string
		uses, may uint64
		show      func(uint64) string
	}{
		{"instances", uint64(uses.Instances), uint64(most.Instances), nil}, {"replicas", uint64(uses.Replicas), uint64(most.Replicas), nil},
		{"virtual CPUs", uint64(uses.CPUs), uint64(most.CPUs), nil},
		{"of memory", uses.Memory, most.Memory, phrase.Bytes}, {"of disk", uses.Disk, most.Disk, phrase.Bytes},
	} {
		if x.may == 0 || x.uses <= x.may {
			continue
		}
		if x.show == nil {
			x.show = func(n uint64) string { return strconv.FormatUint(n, 10) }
		}
		over = append(over, fmt.Sprintf("%s %s and may have %s", x.show(x.uses), x.what, x.show(x.may)))
	}
	return over
}

// NoteTickets names the removed member's tickets that are still valid. Anyone who has such a ticket
// can join again with a new key.
func (c *Client) NoteTickets(ctx context.Context, m api.Member) error {
	list, err := c.Invites(ctx)
	if err != nil {
		return err
	}
	for _, i := range list {
		came := slices.ContainsFunc(m.Admissions, func(ad api.MemberAdmission) bool { return ad.Invite != nil && *ad.Invite == i.Invite })
		if came && !i.Revoked && i.Expires != nil && i.Expires.After(time.Now()) {
			progress.Note(ctx, KindMembers, "its ticket is valid until %s, so the same person can join with a new key; to revoke it: form net invite rm %s", phrase.Time(i.Expires), i.Invite)
		}
	}
	return nil
}

// FindInvite resolves name, which is a ticket, an invite's key or the end of that key. The node
// need not know a ticket or a whole key.
func (c *Client) FindInvite(ctx context.Context, name string) (api.InviteInfo, error) {
	list, err := c.Invites(ctx)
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
	var found []api.InviteInfo
	for _, i := range list {
		if id := i.Invite.String(); id == name || len(name) >= 4 && strings.HasSuffix(id, strings.TrimPrefix(name, "…")) {
			found = append(found, i)
		}
	}
	if len(found) == 1 {
		return found[0], nil
	}
	if len(found) > 1 {
		return api.InviteInfo{}, usererr.Errorf(api.ExitUsage, "%q matches %d tickets", name, len(found)).Hint("use the whole key: form net invite ls")
	}
	key, err := stmt.ParseKey(name)
	if err != nil {
		return api.InviteInfo{}, usererr.Errorf(api.ExitNotFound, "this node knows no ticket %q", name).Hint("to list the tickets: form net invite ls").Hint("or pass the whole ticket")
	}
	return api.InviteInfo{Invite: key}, nil
}

// RemovalNotice explains to a removed owner why the instances are gone. It returns "" if the owner
// was not removed or the node cannot tell. form doctor splits the text at "; ".
func (c *Client) RemovalNotice(ctx context.Context, owner stmt.Key) string {
	list, err := c.API().Members(ctx)
	if err != nil {
		c.cfg.Logger.Debug("members", "err", err)
		return ""
	}
	if !slices.ContainsFunc(list, func(m api.Member) bool {
		return m.Key == owner && (m.Removed || m.CanReturn) && !slices.Contains(m.Roles, string(stmt.RoleOwner))
	}) {
		return ""
	}
	return "your key was removed from this network, so your instances do not run; to bring them back, run this on a node that has the root key: form member add " + owner.String()
}
