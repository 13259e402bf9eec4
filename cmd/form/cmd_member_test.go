package main

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Every member may list the members. Changes go through the node that has the root key. form names
// an owner's instances before it removes the owner.
func TestMembers(t *testing.T) {
	h := newHome(t)
	must(t, h.daemon.SetNode(context.Background(), crdt.Node{Name: "web1"}))
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	node, me, other := stmt.KeyOf(testKey(9)), stmt.KeyOf(h.owner), stmt.KeyOf(testKey(7))
	code, out, talk := h.form("member", "ls", "--json")
	var list []api.Member
	if err := json.Unmarshal([]byte(out), &list); err != nil || code != api.ExitOK {
		t.Fatalf("exit %d, %v, %s", code, err, talk)
	}
	roles := map[stmt.Key][]string{}
	for _, m := range list {
		roles[m.Key] = m.Roles
	}
	if len(roles) != 2 || !slices.Equal(roles[node], []string{"node"}) || !slices.Equal(roles[me], []string{"owner"}) {
		t.Errorf("members %v", roles)
	}
	few := api.Quota{Replicas: 20, Memory: 32 << 30}
	for _, tt := range []struct {
		args     string
		exit     int
		says     []string
		admitted *admitted
		removed  []stmt.Key
		forgot   []stmt.Key
	}{
		{args: "ls", says: []string{"MEMBER", me.String(), "owner", node.String() + "  web1     node"}},
		{args: "add " + other.String() + " --max-replicas 20 --max-memory 32G", exit: api.ExitNotFound, admitted: &admitted{other, api.AdmitRequest{Role: "owner", Quota: few}}},
		{args: "add nonsense", exit: api.ExitUsage, says: []string{"form key show"}},
		{args: "quota " + me.String()[40:] + " --max-replicas 20 --max-memory 32G", says: []string{me.String()}, admitted: &admitted{me, api.AdmitRequest{Quota: few}}},
		{args: "quota " + me.String() + " --max-disk 0", says: []string{me.String()}, admitted: &admitted{me, api.AdmitRequest{}}},
		{args: "quota " + me.String(), exit: api.ExitUsage, says: []string{"no limit was given"}},
		{args: "quota " + node.String() + " --max-cpus 3", exit: api.ExitUsage, says: []string{"is not an owner"}},
		{args: "quota " + me.String() + " --max-memory 3X", exit: api.ExitUsage, says: []string{"not a size"}},
		{args: "rm " + other.String(), exit: api.ExitNotFound, says: []string{"form member ls"}},
		{args: "rm --yes " + me.String(), says: []string{"2 instances of this owner will stop: ", "web", "db", "form member add " + me.String()}, removed: []stmt.Key{me}},
		{args: "rm --yes " + node.String(), exit: api.ExitFailed, says: []string{"is alive"}},
		{args: "rm --yes --force web1", says: []string{node.String()}, forgot: []stmt.Key{node}},
		{args: "rm --yes --force " + node.String(), says: []string{node.String()}, forgot: []stmt.Key{node}},
	} {
		h.daemon.admitted, h.daemon.removed, h.daemon.forgot = nil, nil, nil
		code, out, talk := h.form(append([]string{"member"}, strings.Fields(tt.args)...)...)
		for _, s := range append(tt.says, "") {
			if code != tt.exit || !strings.Contains(out+talk, s) {
				t.Errorf("%s: exit %d, %q, %q; want %d and %q", tt.args, code, out, talk, tt.exit, s)
			}
		}
		if got := h.daemon.admitted; len(got) > 1 || (len(got) == 1) != (tt.admitted != nil) || tt.admitted != nil && got[0] != *tt.admitted {
			t.Errorf("%s: admitted %+v", tt.args, got)
		}
		if !slices.Equal(h.daemon.removed, tt.removed) || !slices.Equal(h.daemon.forgot, tt.forgot) {
			t.Errorf("%s: removed %v, forgot %v", tt.args, h.daemon.removed, h.daemon.forgot)
		}
	}
}

func TestRemovedOwnerIsToldWhy(t *testing.T) {
	h := newHome(t)
	me := stmt.KeyOf(h.owner)
	want := "your key was removed from this network"
	for _, removed := range []bool{false, true} {
		if removed {
			h.daemon.members = []crdt.Membership{{Key: me, Returns: true}}
		}
		if code, out, _ := h.form("doctor"); strings.Contains(out, want) != removed || (code == api.ExitFailed) != removed {
			t.Errorf("owner removed = %v: doctor exited with %d and printed %s", removed, code, out)
		}
		for _, args := range [][]string{{"ls"}, {"status", "web"}} {
			if _, _, talk := h.form(args...); strings.Contains(talk, want) != removed {
				t.Errorf("owner removed = %v: form %v printed %s", removed, args, talk)
			}
		}
	}
}

// A readmitted owner gets the limits of its ticket again. If there are none, form says so. Flags
// override them.
func TestMemberAddKeepsLimits(t *testing.T) {
	h := newHome(t)
	byTicket, byRoot := stmt.KeyOf(testKey(5)), stmt.KeyOf(testKey(6))
	bounds := stmt.Quota{Replicas: 10, Memory: 8 << 30}
	h.daemon.members = []crdt.Membership{{Key: byTicket, Returns: true}, {Key: byRoot, Returns: true}}
	h.daemon.joined = []crdt.InviteState{{
		Invite: stmt.KeyOf(testKey(7)), Roles: []stmt.Role{stmt.RoleOwner}, Quota: bounds, Members: []stmt.Key{byTicket},
	}}
	for _, tt := range []struct {
		args []string
		want api.Quota
		says string
	}{
		{[]string{byTicket.String()}, api.Quota(bounds), "the limits of its ticket apply again"},
		{[]string{byTicket.String(), "--max-replicas", "3"}, api.Quota{Replicas: 3}, ""},
		{[]string{byRoot.String()}, api.Quota{}, "this owner has no limits; to set one: form member quota " + byRoot.String()},
	} {
		h.daemon.admitted = nil
		code, _, talk := h.form(append([]string{"member", "add"}, tt.args...)...)
		if got := h.daemon.admitted; code != api.ExitOK || len(got) != 1 || got[0].Quota != tt.want || !strings.Contains(talk, tt.says) {
			t.Errorf("%v: exit %d, admitted %+v, %s", tt.args, code, got, talk)
		}
	}
}

// A ticket is named by its text, its key or the end of its key. Its members are removed only with
// --members.
func TestInvitesAreRevoked(t *testing.T) {
	h := newHome(t)
	invite, other := stmt.KeyOf(testKey(5)), stmt.KeyOf(testKey(6))
	h.daemon.made = []stmt.InviteBody{{Invite: invite, Roles: []stmt.Role{stmt.RoleOwner}, Expires: time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC).Unix()}}
	ticket := stmt.Ticket{Name: "another", Root: other}.String()
	for _, tt := range []struct {
		args    string
		exit    int
		says    string
		revoked []revoked
	}{
		{"ls", api.ExitOK, "2030-01-02T03:04:05Z", nil},
		{"ls --json", api.ExitOK, `"invite": "` + invite.String(), nil},
		{"rm " + invite.String()[40:], api.ExitOK, invite.String(), []revoked{{invite, false}}},
		{"rm --members --yes " + invite.String(), api.ExitOK, invite.String(), []revoked{{invite, true}}},
		{"rm " + invite.String(), api.ExitOK, invite.String() + "\nthe ticket is revoked", []revoked{{invite, false}}},
		{"rm nonsense", api.ExitNotFound, "form member invite ls", nil},
		{"rm " + ticket, api.ExitUsage, "its network is open", nil},
		{"rm form1x", api.ExitUsage, "", nil},
	} {
		h.daemon.revoked = nil
		code, out, talk := h.form(append([]string{"net", "invite"}, strings.Fields(tt.args)...)...)
		if code != tt.exit || !strings.Contains(out+talk, tt.says) || !slices.Equal(h.daemon.revoked, tt.revoked) {
			t.Errorf("%s: exit %d, %q, %q, revoked %v", tt.args, code, out, talk, h.daemon.revoked)
		}
	}
}

// Lower limits stop the replicas over them, so form names the excess first.
func TestExceededLimits(t *testing.T) {
	uses := api.Quota{Instances: 2, Replicas: 9, CPUs: 9, Memory: 4 << 30, Disk: 1 << 30}
	got := edit.ExceededLimits(uses, api.Quota{Instances: 2, Replicas: 4, Memory: 1 << 30})
	if want := []string{"9 replicas and may have 4", "4 GiB of memory and may have 1 GiB"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAMemberKeepsItsTicketAfterAChangeOfItsQuota(t *testing.T) {
	invite := stmt.KeyOf(testKey(7))
	byRoot, byTicket := api.MemberAdmission{Role: "owner"}, api.MemberAdmission{Role: "owner", Invite: &invite}
	for want, list := range map[string][]api.MemberAdmission{"": nil, "the root": {byRoot}, "ticket " + invite.Short(): {byRoot, byTicket}} {
		if got := admittedText(list); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
