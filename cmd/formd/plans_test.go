package main

import (
	"context"
	"crypto/ed25519"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

// wantPlan runs a verb that only plans, and looks for texts in its notes and warnings.
func (r *dataRig) wantPlan(verb func(context.Context) error, texts ...string) {
	r.t.Helper()
	ctx, heard := clienttest.Listen(r.t)
	r.must(verb(ctx))
	said := strings.Join(slices.Concat(heard.Texts(progress.TypeNote), heard.Texts(progress.TypeWarning)), "\n")
	for _, text := range texts {
		if !strings.Contains(said, text) {
			r.t.Errorf("the plan lacks %q:\n%s", text, said)
		}
	}
}

func TestARevocationTellsWhyAnOwnerStaysOnANetworkThatAdmitsAnyOwner(t *testing.T) {
	r := newDataRigOn(t, func(*dataRig) []*proc { return swarm(t, 1) })
	invite := r.procs[0].createInvite(api.InviteRequest{Roles: []string{"owner"}})
	ticket, err := stmt.ParseTicket(invite.Ticket)
	r.must(err)
	key := nodetest.NewKey(t)
	guest, err := verbs.Dial(r.ctx, verbs.Config{Route: route.Route{Ticket: &ticket, Peers: ticket.Bootstrap}, Key: func() (ed25519.PrivateKey, error) { return key, nil }})
	r.must(err)
	defer func() { r.must(guest.Close()) }()
	_, err = guest.API().Node(r.ctx)
	r.must(err)

	r.wantPlan(func(ctx context.Context) error {
		_, err := admin.PlanRevocation(ctx, r.c, invite.Ticket, true)
		return err
	}, "this network admits any owner", "nobody will be removed", "form member rm")
}

func TestThePlansOfARefusalADeletionAndAReturnNameTheData(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[0])}, edit.Secret{Name: "TOKEN", Value: []byte("x")})
	host, db := r.c.NodeName(r.ctx, r.procs[0].key), r.instance("db")
	r.wantPlan(func(ctx context.Context) error {
		_, err := admin.PlanRefusal(ctx, r.c, "db", false)
		return err
	}, host+" stops 1 replica")
	r.wantPlan(func(ctx context.Context) error { return lifecycle.PlanDelete(ctx, r.c, db) }, host+" sets the volumes")

	_, err := lifecycle.Delete(r.ctx, r.c, db)
	r.must(err)
	r.wantPlan(func(ctx context.Context) error {
		_, err := restore.PlanDeleted(ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
		return err
	}, "db gets the data of replica 0 that "+host+" has kept", "1 secret")
	if _, err := r.find("db"); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("the plan has brought db back: %v", err)
	}
}
