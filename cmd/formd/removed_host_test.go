package main

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	storerun "github.com/formthefog/formation/store/run"
)

// shipOnlyCopy runs db with copies on hosts that amount to one node.
func (r *dataRig) shipOnlyCopy(on verbs.Hosts) {
	settings := ship.Settings{On: on, Replicate: storerun.Replication{Mode: storerun.ReplicateSync}}
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Settings: settings})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
}

func (r *dataRig) forgetHost() {
	r.procs[1].kill()
	removal, err := admin.PlanForget(r.ctx, r.c, admin.ForgetRequest{Node: r.procs[1].key.String(), Force: true})
	r.must(err)
	_, err = admin.Forget(r.ctx, r.c, removal)
	r.must(err)
}

// wantOtherHostRefused checks that neither an update nor a ship leaves the data of db behind.
func (r *dataRig) wantOtherHostRefused() {
	r.t.Helper()
	settings := ship.Settings{On: hostsOf(r.procs[0]), KeepSSHKeys: true}
	_, shipErr := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Settings: settings})
	for _, err := range []error{shipErr, ship.Update(r.ctx, r.c, r.instance("db"), settings)} {
		if err == nil {
			r.t.Fatal("db got another host, where it starts empty")
		}
		if text, hints, _ := verbs.Explain(err); !strings.Contains(advice.Join(hints, "\n").String(), "--leave-now") {
			r.t.Fatalf("%s: the hints are %q", text, hints)
		}
	}
}

func TestAReplicaWhoseOnlyCopyWasRemovedStartsEmptyOnlyOnRequest(t *testing.T) {
	for name, consent := range map[string]func(*dataRig){
		"restore alone": func(*dataRig) {},
		"leave now":     (*dataRig).leaveLostHost,
		"replicate off": func(r *dataRig) {
			r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{Replicate: storerun.Replication{Mode: storerun.ReplicateOff}, KeepSSHKeys: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newDataRig(t)
			r.shipOnlyCopy(hostsOf(r.procs[1]))
			file := r.backUp(false)
			r.forgetHost()
			r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{On: verbs.Hosts{verbs.AnyHost}, KeepSSHKeys: true}))
			i := r.waitFor("db", "a decision", func(i api.Instance) bool { return i.Status != api.StatusPending })
			if len(i.Replicas) > 0 || i.Code != codes.NodeSilent || !strings.HasSuffix(i.Reason, "form manage update db --replicate off") {
				t.Fatalf("db has %d replicas, and the status %s: %s", len(i.Replicas), i.Status, i.Reason)
			}
			r.wantOtherHostRefused()
			consent(r)
			_, err := r.restore(r.ctx, file, restore.Target{})
			r.must(err)
		})
	}
}

func TestAChangeOfHostsKeepsDataOnANodeWithoutVouch(t *testing.T) {
	r := newDataRig(t)
	vouch := admin.VouchRequest{Node: r.procs[1].key.String()}
	_, err := admin.Vouch(r.ctx, r.c, vouch)
	r.must(err)
	r.shipOnlyCopy(verbs.Hosts{"me"})
	vouch.Undo = true
	_, err = admin.Vouch(r.ctx, r.c, vouch)
	r.must(err)
	r.wantOtherHostRefused()
	r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{On: hostsOf(r.procs[1]), KeepSSHKeys: true}))
	r.waitFor("db", "its node to run it again", func(i api.Instance) bool { return i.Status == api.StatusSuccess })
}

func TestEveryWayToRemoveANodeRecordsItsCopies(t *testing.T) {
	for name, remove := range map[string]func(*dataRig){
		"it leaves": func(r *dataRig) {
			_, err := r.procs[1].local.Forget(r.ctx, r.procs[1].key, api.ForgetRequest{Leave: true})
			r.must(err)
		},
		"its ticket is revoked": func(r *dataRig) {
			node, err := admin.FindMember(r.ctx, r.c, r.procs[1].key.String())
			r.must(err)
			_, err = admin.RevokeInvite(r.ctx, r.c, *node.Admissions[0].Invite, true)
			r.must(err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newDataRig(t)
			r.shipOnlyCopy(hostsOf(r.procs[1]))
			remove(r)
			r.waitFor("db", "the replica to wait for its data", func(i api.Instance) bool { return len(i.StrandedOn) == 1 })
		})
	}
}

// Without the root key on a node, form signs the revocation itself.
func TestARevocationThatFormSignsRecordsTheCopies(t *testing.T) {
	for name, isFounder := range map[string]bool{"as the founder": true, "as the operator": false} {
		t.Run(name, func(t *testing.T) {
			r := newDataRigOn(t, func(r *dataRig) []*proc {
				root, err := rootkey.Derive(r.key)
				r.must(err)
				if !isFounder {
					root = nodetest.NewKey(t)
				}
				network := stmt.Ticket{Name: rootkey.NetworkName, Root: stmt.KeyOf(root)}
				ticket, err := rootkey.WithInvite(network, root, rootkey.NewInviteBody(api.InviteRequest{}, []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, time.Now()))
				r.must(err)
				first := newProc(t, "--join", ticket.String()).start()
				ticket.Bootstrap = first.addrs
				second := newProc(t, "--join", ticket.String(), "--operator", stmt.KeyOf(r.key).String()).start()
				first.waitForNodes(30*time.Second, 2)
				return []*proc{first, second}
			})
			r.shipOnlyCopy(hostsOf(r.procs[1]))
			r.forgetHost()
			if i := r.instance("db"); len(i.StrandedOn) != 1 {
				t.Errorf("db does not wait for its data: %s", i.Reason)
			}
		})
	}
}
