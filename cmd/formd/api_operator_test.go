package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A removed owner cannot connect or change anything, and its instances stop. Readmitting the owner
// restores the instances with their disks.
func TestOwnerLeavesAndComesBack(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	home, other := procs[0], procs[1]
	ctx := t.Context()
	c := newClient(t, home.describe().Network.NetworkID())
	key := stmt.KeyOf(c.owner)
	if _, err := home.local.AdmitMember(ctx, key, api.AdmitRequest{Quota: api.Quota{Replicas: 3}}); err != nil {
		t.Fatal(err)
	}
	au := nodetest.NewAuthor(t, c.owner, c.net)
	pack := c.pack("")
	if err := c.to(home).FetchPack(ctx, pack.String(), api.FetchRequest{From: []string{c.node.ID().String()}}, nil); err != nil {
		t.Fatal(err)
	}
	id, raws, err := au.Create(appspec.Spec{Name: "web", Replicas: 1, Pack: pack.String(), VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := home.local.Submit(ctx, raws); err != nil {
		t.Fatal(err)
	}
	runs := func(p *proc) error {
		i, err := p.local.Instance(ctx, id)
		if err != nil || i.Status != api.StatusSuccess {
			return fmt.Errorf("%s (%s), %w", i.Status, i.Reason, err)
		}
		return nil
	}
	testwait.UntilNil(t, 60*time.Second, "it runs", func() error { return runs(home) })
	disk := ""
	for _, p := range procs {
		file := filepath.Join(p.dir, "data", "vms", appspec.VMID(id, 0), "disk.raw")
		if _, err := os.Stat(file); err == nil {
			disk = file
		}
	}
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString("precious")
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	member := func(p *proc) (api.Member, error) {
		list, err := p.local.Members(ctx)
		i := slices.IndexFunc(list, func(m api.Member) bool { return m.Key == key })
		if err != nil || i < 0 {
			return api.Member{}, errors.Join(err, errors.New("the owner is not in the member list"))
		}
		return list[i], nil
	}
	m, err := member(home)
	if err != nil || !slices.Equal(m.Roles, []string{"owner"}) || m.Quota.Replicas != 3 || m.Usage.Replicas != 1 || m.Usage.Memory != 256<<20 {
		t.Errorf("%+v, %v", m, err)
	}

	if _, err := other.local.RemoveMember(ctx, key); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("RemoveMember on a node without the root key: %v, want not allowed", err)
	}
	if m, err := home.local.RemoveMember(ctx, key); err != nil || !m.Removed || !m.CanReturn || len(m.Roles) != 0 {
		t.Fatalf("%+v, %v", m, err)
	}
	for _, p := range procs {
		testwait.UntilNil(t, 60*time.Second, "the removed owner's instance stops", func() error {
			s, err := p.local.Status(ctx)
			if err != nil || s.Local != 0 || s.Instances[api.StatusSuccess] != 0 {
				return fmt.Errorf("%d VMs, %v, %w", s.Local, s.Instances, err)
			}
			return nil
		})
	}
	if _, err := os.Stat(disk); err == nil {
		t.Error("the removed owner's disk is still in place")
	}
	more, err := au.Set(id, func(s *appspec.Spec) { s.Replicas = 2 })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := home.local.Submit(ctx, more); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a change by the removed owner: %v, want not allowed", err)
	}
	late := newClient(t, c.net)
	late.owner = c.owner
	if _, err := late.node.Connect(context.WithoutCancel(ctx), other.addrs[0]); err == nil {
		t.Error("the removed owner could connect")
	}

	if _, err := home.local.AdmitMember(ctx, key, api.AdmitRequest{}); err != nil {
		t.Fatal(err)
	}
	for _, p := range procs {
		testwait.UntilNil(t, 60*time.Second, "the readmitted owner's instance runs again", func() error { return runs(p) })
	}
	back, err := os.Open(disk)
	if err != nil {
		t.Fatal(err)
	}
	defer back.Close()
	got := make([]byte, 8)
	if _, err := io.ReadFull(back, got); err != nil || string(got) != "precious" {
		t.Errorf("the restored disk contains %q, %v; want its earlier data", got, err)
	}
}

// A ticket is listed from its creation. Revoking it stops new joins and keeps its members.
func TestRevokedTicket(t *testing.T) {
	t.Parallel()
	home := newProc(t).start()
	ctx := t.Context()
	inv := home.createInvite(api.InviteRequest{Roles: []string{"owner"}})
	ticket := nodetest.ParseTicket(t, inv.Ticket)
	join := func() (stmt.Key, error) {
		k := stmt.KeyOf(nodetest.NewKey(t))
		raw := nodetest.SignJoin(t, ticket, k, stmt.RoleOwner, time.Now())
		_, err := home.local.Submit(ctx, [][]byte{raw})
		return k, err
	}
	first, err := join()
	if err != nil {
		t.Fatal(err)
	}
	list, err := home.local.Invites(ctx)
	if err != nil || len(list) != 2 { // the first ticket of the network, and this one
		t.Fatalf("%+v, %v", list, err)
	}
	i := slices.IndexFunc(list, func(i api.InviteInfo) bool { return len(i.Members) > 0 })
	if i < 0 || list[i].Members[0] != first || list[i].Revoked {
		t.Fatalf("%+v", list)
	}
	if done, err := home.local.RevokeInvite(ctx, list[i].Invite, false); err != nil || !done.Revoked || len(done.Members) != 1 {
		t.Fatalf("%+v, %v", done, err)
	}
	if _, err := join(); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("another joins: %v", err)
	}
	if done, err := home.local.RevokeInvite(ctx, list[i].Invite, true); err != nil || len(done.Members) != 0 {
		t.Errorf("%+v, %v", done, err)
	}
	members, err := home.local.Members(ctx)
	if err != nil || !slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == first && m.Removed && m.CanReturn }) {
		t.Errorf("%+v, %v", members, err)
	}
}
