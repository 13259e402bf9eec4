package main

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// The node that may have the right volumes is down. Older ones of that name are offered, not taken.
func TestRestoreOfADeletedInstanceNamesADeadNode(t *testing.T) {
	h := newHome(t)
	h.isPackLost.Store(true)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs}))
	h.addNode(testKey(2), "beta", nil)
	h.daemon.dead = stmt.KeyOf(testKey(2))
	deleted := time.Now().Add(-time.Hour)
	h.daemon.left = []api.LeftVolumes{{ID: "earlier-0", Name: "db", Pack: somePack, Since: &deleted}}
	if _, _, talk := h.form("restore", "--deleted", "db", "--timeout", "2s"); strings.Contains(talk, "using the data") {
		t.Errorf("without a history, form took volumes although a node may have later ones: %s", talk)
	}
	for _, id := range []string{"earlier", "last"} {
		h.past.Add(history.PastEvent{Time: deleted, Kind: "instance-deleted", Instance: id, Name: "db", Owner: stmt.KeyOf(h.owner), Slot: -1})
	}
	h.wantMessage("restore --deleted db", api.ExitUnreachable, "does not answer: beta", "form restore --deleted earlier/0 --name db-old")
	if created := h.daemon.View().Instances(); len(created) > 0 {
		t.Errorf("the refused restore created %+v", created)
	}

	// An instance that was too brief for the history is still the last one.
	later := deleted.Add(time.Minute)
	h.daemon.left = []api.LeftVolumes{{ID: "last-0", Name: "db", Pack: somePack, Since: &deleted}, {ID: "brief-0", Name: "db", Pack: somePack, Since: &later}}
	if _, _, talk := h.form("restore", "--deleted", "db", "--timeout", "30s"); !strings.Contains(talk, "using the data of brief-0") {
		t.Errorf("form did not choose the newest volumes: %s", talk)
	}
}

// An interrupted restore of a deleted instance is finished by the same command, and by no other.
func TestInterruptedRestoreResumes(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.word = api.StatusSuccess
	w := h.shelf()
	pack := w.pack("one", "a", func(r *rootnode.Root) { r.Run.Volumes = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}} })
	w.close()
	ctx := context.Background()
	must(t, h.daemon.SetNode(ctx, crdt.Node{Holds: []string{pack}, Addrs: h.daemon.addrs}))
	h.daemon.left = []api.LeftVolumes{{ID: "gone-0", Name: "db", Pack: pack}}
	// The node runs the instance, and the user's machine loses power before the last step.
	h.daemon.status = func(v *crdt.View, s appspec.Spec) (string, string) {
		claim := crdt.Claim{Instance: s.ID, Owner: s.Owner, Phase: crdt.ClaimRunning, Ready: true, Generation: s.Generation, SpecGeneration: s.Generation, Pack: s.Pack}
		if len(h.daemon.disks) == 0 {
			claim.Ready, claim.Phase = false, crdt.ClaimLaunching
			claim.SetReason(codes.Why{Code: codes.AwaitsData}, "waits for its data")
		}
		if err := h.daemon.SetClaims(ctx, []crdt.Claim{claim}); err != nil {
			t.Error(err)
		}
		return api.StatusSuccess, ""
	}
	cut := errors.New("the power is cut")
	h.daemon.refusal = func(api.CheckpointRequest) error { return cut }
	if code, _, talk := h.form("restore", "--deleted", "db", "--timeout", "30s"); code == api.ExitOK || !strings.Contains(talk, cut.Error()) {
		t.Fatalf("interrupted: %d %s", code, talk)
	}
	spec := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))[0]
	if got := spec.Restores[0].Command; got != "form restore --deleted db" {
		t.Errorf("the spec records the resume command %q, want form restore --deleted db", got)
	}

	h.daemon.left, h.daemon.checkpoints = nil, nil // the volumes are reserved for the new VM
	h.daemon.refusal = func(r api.CheckpointRequest) error {
		h.daemon.disks = []api.Disk{{State: api.DiskVolumes, Restored: r.Name}}
		return nil
	}
	if code, _, talk := h.form("clone", "db", "db"); code == api.ExitOK || !strings.Contains(talk, "instance db already exists") {
		t.Errorf("another command: %d %s", code, talk)
	}
	if code, _, talk := h.form("restore", "--deleted", "db", "--timeout", "30s"); code != api.ExitOK {
		t.Fatalf("again: %d %s", code, talk)
	}
	if want := []api.CheckpointRequest{{Verb: api.CheckpointInherit, Name: "gone-0"}}; !slices.Equal(h.daemon.checkpoints, want) {
		t.Errorf("the node received the requests %+v, want one to inherit gone-0", h.daemon.checkpoints)
	}
	if after := h.spec(spec.ID); len(after.Restores) > 0 {
		t.Errorf("the spec still names the restore %v", after.Restores)
	}
}

func TestVolumesThatAnotherPackLacks(t *testing.T) {
	for _, c := range []struct{ some, others, want []string }{
		{[]string{"/data", "/srv"}, []string{"/srv"}, []string{"/data"}},
		{[]string{"/data"}, []string{"/data", "/srv"}, nil},
		{[]string{"/data"}, nil, []string{"/data"}},
		{nil, []string{"/data"}, nil},
	} {
		if got := appinfo.MissingFrom(c.some, c.others); !slices.Equal(got, c.want) {
			t.Errorf("%v without %v: %v", c.some, c.others, got)
		}
	}
}

func TestRestoreTakesAStandbysCopyOnlyWithAcceptLoss(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs}))
	deleted := time.Now().Add(-time.Hour)
	h.past.Add(history.PastEvent{Time: deleted, Kind: "instance-deleted", Instance: "last", Name: "db", Owner: stmt.KeyOf(h.owner), Slot: -1})
	h.daemon.left = []api.LeftVolumes{
		{ID: "last-0", Name: "db", Pack: "ends-the-restore", Since: &deleted, Standby: true}, {ID: "earlier-0", Name: "db", Pack: somePack},
	}
	h.wantMessage("restore --deleted db", api.ExitFailed, "only a standby's copy of db/0", "form restore --deleted db --accept-loss")
	if created := h.daemon.View().Instances(); len(created) > 0 {
		t.Errorf("the refused restore created %+v", created)
	}
	_, _, talk := h.form("restore", "--deleted", "db", "--accept-loss", "--timeout", "30s")
	if !strings.Contains(talk, "may lack the last writes") || !strings.Contains(talk, "using the data of last-0") {
		t.Errorf("with --accept-loss: %s", talk)
	}
	// A caller sees a standby's copy only if it asks for those.
	answer := httptest.NewRecorder()
	h.handlerOf(h.daemon).ServeHTTP(answer, httptest.NewRequest("GET", "/v1/volumes", nil))
	if got := answer.Body.String(); strings.Contains(got, "last-0") || !strings.Contains(got, "earlier-0") {
		t.Errorf("GET /v1/volumes: %s", got)
	}
}

// deleteWithoutRecord deletes an instance without a record.
func (h *home) deleteWithoutRecord(id string) {
	au, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(h.t, err)
	raws, err := au.Delete(id)
	must(h.t, err)
	_, err = h.daemon.Submit(h.t.Context(), raws...)
	must(h.t, err)
}

func TestARestoreWithoutARecordReadsTheRememberedHosts(t *testing.T) {
	h := newHome(t)
	h.isPackLost.Store(true)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs}))
	labels := map[string]string{nodelabel.Hosts: nodelabel.HostsNamed, nodelabel.Volumes: nodelabel.VolumesKept}
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Operators: []stmt.Key{stmt.KeyOf(testKey(2))}, Labels: labels})
	h.deleteWithoutRecord(id)
	a, _, _ := h.app()
	writeProjectFile(t, filepath.Join(a.packStore().Dir+"-deleted-hosts", id), fmt.Sprintf(`{"hosts":[%q]}`, stmt.KeyOf(testKey(2))))
	h.daemon.left = []api.LeftVolumes{{ID: id + "-0", Name: "db", Pack: somePack}}
	h.wantMessage("restore --deleted db", api.ExitFailed, "which is not one of the hosts")
}
