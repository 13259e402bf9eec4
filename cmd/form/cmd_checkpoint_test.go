package main

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Each command reaches the node of the named replica, and a restore restarts the replica.
func TestCheckpointCommands(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(context.Background(), crdt.Node{Addrs: h.daemon.addrs}))
	h.daemon.word = api.StatusSuccess
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	must(t, h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Generation: 1, SpecGeneration: 99, Pack: somePack}}))
	h.daemon.refusal = func(r api.CheckpointRequest) error {
		if r.Verb == api.CheckpointBind {
			h.daemon.disks = append(h.daemon.disks, api.Disk{State: api.DiskVolumes, Restored: r.Restore})
		}
		return nil
	}
	before := h.spec(id).Restart
	for _, c := range []struct {
		args string
		code int
		want api.CheckpointRequest
	}{
		{"create db before-migration", api.ExitOK, api.CheckpointRequest{Verb: api.CheckpointTake, Name: "before-migration", Why: "form checkpoint create", WithDisk: true}},
		{"restore db/0 before-migration --yes", api.ExitOK, api.CheckpointRequest{Verb: api.CheckpointBind, Name: "before-migration"}},
		{"rm db before-migration", api.ExitOK, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: "before-migration"}},
		{"create db/3 x", api.ExitNotFound, api.CheckpointRequest{}},
		{"create nosuch", api.ExitNotFound, api.CheckpointRequest{}},
	} {
		h.daemon.checkpoints = nil
		code, _, talk := h.form(append([]string{"checkpoint"}, strings.Fields(c.args)...)...)
		for n := range h.daemon.checkpoints {
			h.daemon.checkpoints[n].Restore = "" // it is random
		}
		want := []api.CheckpointRequest{c.want}
		if c.code != api.ExitOK {
			want = nil
		}
		if code != c.code || !slices.Equal(h.daemon.checkpoints, want) {
			t.Errorf("form checkpoint %s: exit %d, %s; the node received the requests %+v", c.args, code, talk, h.daemon.checkpoints)
		}
	}
	if got := h.spec(id).Restart; got != before+1 {
		t.Errorf("the instance was restarted %d times, want 1", got-before)
	}

	// The checkpoints of a stopped instance can be deleted too.
	must(t, h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimStopped, Generation: 1, SpecGeneration: 99, Pack: somePack}}))
	h.daemon.checkpoints = nil
	if code, _, talk := h.form("checkpoint", "rm", "db", "old"); code != api.ExitOK || len(h.daemon.checkpoints) != 1 {
		t.Errorf("checkpoint rm on a stopped instance: exit %d, %s; the node received the requests %+v", code, talk, h.daemon.checkpoints)
	}
}
