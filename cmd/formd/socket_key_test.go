package main

import (
	"crypto/ed25519"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestALimitedKeyIsNoOperatorOnTheSocket(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	owner, limited, revoked, colleague := stmt.KeyOf(r.key), nodetest.NewKey(t), nodetest.NewKey(t), nodetest.NewKey(t)
	author, err := r.c.LoadAuthor(r.ctx)
	r.must(err)
	submit := func(raws [][]byte, err error) {
		r.must(err)
		_, err = r.c.API().Submit(r.ctx, raws)
		r.must(err)
	}
	_, err = admin.AdmitMember(r.ctx, r.c, stmt.KeyOf(colleague), api.AdmitRequest{})
	r.must(err)
	submit(author.SetDevice(crdt.Device{Key: stmt.KeyOf(colleague)}))
	submit(author.SetDevice(crdt.Device{Key: stmt.KeyOf(limited), May: crdt.ScopeAll}))
	submit(author.SetDevice(crdt.Device{Key: stmt.KeyOf(revoked)}))
	submit(author.RemoveDevice(stmt.KeyOf(revoked)))
	dial := func(key ed25519.PrivateKey, actsFor stmt.Key) {
		r.cfg.Key, r.cfg.ActsFor, r.cfg.Keyless = func() (ed25519.PrivateKey, error) { return key, nil }, actsFor, key == nil
		r.dial()
	}
	for _, tt := range []struct {
		name    string
		key     ed25519.PrivateKey
		actsFor stmt.Key
		exit    int
	}{
		{"no key", nil, stmt.Key{}, api.ExitOK},
		{"no key, with an owner", nil, owner, api.ExitOK},
		{"the owner, who names itself", r.key, owner, api.ExitOK},
		{"a new owner", nodetest.NewKey(t), stmt.Key{}, api.ExitOK},
		{"an owner whom another lists as a device", colleague, stmt.Key{}, api.ExitOK},
		{"that owner as the device", colleague, owner, api.ExitNotAllowed},
		{"a limited key", limited, owner, api.ExitNotAllowed},
		{"a limited key that names no owner", limited, stmt.Key{}, api.ExitNotAllowed},
		{"a revoked key", revoked, owner, api.ExitNotAllowed},
		{"a revoked key that names no owner", revoked, stmt.Key{}, api.ExitNotAllowed},
	} {
		dial(tt.key, tt.actsFor)
		if tt.key != nil && tt.actsFor.IsZero() {
			if _, err := r.c.OwnerAPI(r.ctx); api.ExitCode(err) != tt.exit {
				t.Errorf("%s, first use: %v", tt.name, err)
			}
		}
		_, inviteErr := r.c.API().Invite(r.ctx, api.InviteRequest{})
		if err := r.c.API().Drain(r.ctx, false); api.ExitCode(err) != tt.exit || api.ExitCode(inviteErr) != tt.exit {
			t.Errorf("%s: drain: %v; invite: %v", tt.name, err, inviteErr)
		}
		self, err := r.c.API().Node(r.ctx)
		r.must(err)
		if r.c.IsOperator(self) != (tt.exit == api.ExitOK) {
			t.Errorf("%s: the console would offer the wrong buttons", tt.name)
		}
	}

	// A client may name no key, and only introduce it.
	network, err := r.c.Network(r.ctx)
	r.must(err)
	deadline, _ := r.ctx.Deadline()
	session, err := stmt.SignSession(limited, network, stmt.SessionBody{Client: stmt.KeyOf(limited), Server: r.procs[0].key, Expires: deadline.Unix()})
	r.must(err)
	if _, err := r.procs[0].local.Submit(r.ctx, [][]byte{session}); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a limited key introduces itself: %v", err)
	}

	dial(limited, owner)
	next := r.packWith("/data", "again")
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: next, Name: "db"})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: next.String()}))
}
