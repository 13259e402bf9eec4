package operator

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestInviteGivesNoMoreThanAskedFor(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	small := stmt.Quota{Instances: 2, Memory: 1 << 30}
	root := &identity.Identity{Key: nodetest.NewKey(t), RootKey: nodetest.NewKey(t)}
	root.Name, root.Root = rootkey.NetworkName, stmt.KeyOf(root.RootKey)
	joined := func(expires time.Time, roles ...stmt.Role) *identity.Identity {
		inv, err := root.SignInvite(nil, stmt.InviteBody{Roles: roles, Expires: expires.Unix(), Quota: small})
		if err != nil {
			t.Fatal(err)
		}
		ticket := nodetest.ParseTicket(t, inv.Ticket)
		id := &identity.Identity{Key: nodetest.NewKey(t)}
		id.Name, id.Root, id.InviteSeed, id.Invite = ticket.Name, ticket.Root, ticket.InviteSeed, ticket.Invite
		return id
	}
	open := &identity.Identity{Key: nodetest.NewKey(t)}
	open.Name = "fog"
	both, owners, named := []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, []stmt.Role{stmt.RoleOwner}, []string{"node", "owner"}
	for name, tc := range map[string]struct {
		id      *identity.Identity
		ask     api.InviteRequest
		exit    int
		roles   []stmt.Role   // nil: no invite in the ticket
		expires time.Duration // from now; 0: never
	}{
		"root, defaults":                    {root, api.InviteRequest{}, 0, owners, 24 * time.Hour},
		"root, both roles":                  {root, api.InviteRequest{Roles: named}, 0, both, 24 * time.Hour},
		"root, operators of nodes":          {root, api.InviteRequest{Operators: []stmt.Key{root.Root}}, 0, both, 24 * time.Hour},
		"root, roles and expiry":            {root, api.InviteRequest{Roles: []string{"owner"}, Seconds: 60}, 0, []stmt.Role{stmt.RoleOwner}, time.Minute},
		"joined, defaults":                  {joined(now.Add(48*time.Hour), both...), api.InviteRequest{}, api.ExitNotAllowed, nil, 0},
		"joined, both roles":                {joined(now.Add(48*time.Hour), both...), api.InviteRequest{Roles: named}, 0, both, 48 * time.Hour},
		"joined, same as its invite":        {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: []string{"owner", "node"}, Seconds: 3600}, 0, both, time.Hour},
		"joined, shorter":                   {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: named, Seconds: 7200}, 0, both, time.Hour},
		"joined, its invite has more roles": {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: []string{"owner"}}, api.ExitNotAllowed, nil, 0},
		"joined, its invite lacks a role":   {joined(now.Add(time.Hour), stmt.RoleNode), api.InviteRequest{Roles: []string{"owner", "node"}}, api.ExitNotAllowed, nil, 0},
		"joined, its invite lasts longer":   {joined(now.Add(2*time.Hour), both...), api.InviteRequest{Roles: named, Seconds: 3600}, api.ExitNotAllowed, nil, 0},
		"root, a quota":                     {root, api.InviteRequest{Quota: api.Quota(small)}, 0, owners, 24 * time.Hour},
		"root, a quota for nodes only":      {root, api.InviteRequest{Roles: []string{"node"}, Quota: api.Quota(small)}, api.ExitUsage, nil, 0},
		"joined, larger":                    {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: named, Quota: api.Quota{Instances: 3}}, 0, both, time.Hour},
		"joined, smaller":                   {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: named, Quota: api.Quota{Instances: 1}}, api.ExitNotAllowed, nil, 0},
		"joined, otherwise":                 {joined(now.Add(time.Hour), both...), api.InviteRequest{Roles: named, Quota: api.Quota{CPUs: 9}}, api.ExitNotAllowed, nil, 0},
		"open, a quota":                     {open, api.InviteRequest{Quota: api.Quota(small)}, api.ExitUsage, nil, 0},
		"joined, ended":                     {joined(now, both...), api.InviteRequest{}, api.ExitNotAllowed, nil, 0},
		"no invite":                         {nodeIn(t, root.Name, root.Root), api.InviteRequest{}, api.ExitNotAllowed, nil, 0},
		"open, defaults":                    {open, api.InviteRequest{}, 0, nil, 0},
		"open, a role":                      {open, api.InviteRequest{Roles: []string{"owner"}}, api.ExitUsage, nil, 0},
		"open, a time":                      {open, api.InviteRequest{Seconds: 3600}, api.ExitUsage, nil, 0},
	} {
		o := New(Config{Identity: tc.id, Addrs: func() []string { return nil }, Now: func() time.Time { return now }})
		inv, err := o.Invite(context.Background(), tc.ask)
		if api.ExitCode(err) != tc.exit {
			t.Errorf("%s: %+v, %v; want exit %d", name, inv, err, tc.exit)
		}
		if err != nil {
			continue
		}
		ticket := nodetest.ParseTicket(t, inv.Ticket)
		var body stmt.InviteBody
		if len(ticket.Invite) > 0 {
			v, err := stmt.Verify(ticket.Invite, ticket.Network())
			if err == nil {
				err = stmt.Unmarshal(v.Body, &body)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		var want time.Time
		if tc.expires > 0 {
			want = now.Add(tc.expires)
		}
		if !slices.Equal(slices.Sorted(slices.Values(body.Roles)), tc.roles) || !inv.Expires.Equal(want) {
			t.Errorf("%s: the invite grants %v until %v; want %v until %v", name, body.Roles, inv.Expires, tc.roles, want)
		}
	}
}
