package main

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// deleteWeb ships and deletes shop-web, and returns its spec.
func (h *writingHome) deleteWeb(flags string) appspec.Spec {
	testtier.NeedSlow(h.t) // form gives the nodes some seconds to report what they keep
	h.shipWeb("app:1 "+flags, api.ExitOK)
	spec := h.service("web")
	h.wantMessage("rm -y shop-web", api.ExitOK)
	return spec
}

func keptDisk(s appspec.Spec, slot int) api.LeftVolumes {
	return api.LeftVolumes{ID: appspec.VMID(s.ID, slot), Name: s.Name, Slot: slot, Pack: s.Pack, DiskBytes: 6 << 30, Since: new(time.Now())}
}

func (h *writingHome) addDeadNode() {
	h.addNode(testKey(2), "beta", nil)
	h.daemon.dead = stmt.KeyOf(testKey(2))
}

func TestADeletedAppReturnsWithItsDisk(t *testing.T) {
	h := newWritingHome(t)
	deleted := h.deleteWeb("--env MODE=live")
	h.daemon.left = []api.LeftVolumes{keptDisk(deleted, 0)}
	h.daemon.refusal = func(api.CheckpointRequest) error { return api.Problemf(api.ExitFailed, "no VM takes it") }
	h.wantMessage("restore --deleted shop-web --timeout 1m", api.ExitFailed, "using the data of "+deleted.ID, "no VM takes it")
	if got := h.daemon.checkpoints; len(got) != 1 || got[0].Verb != api.CheckpointInherit || got[0].Name != h.daemon.left[0].ID {
		t.Errorf("the node got the requests %+v", got)
	}
	if s := h.plainSpec(h.service("web").ID); s.Pack != deleted.Pack || s.Env["MODE"] != "live" || s.DiskBytes != 6<<30 || s.Replicate != appspec.ReplicateSync {
		t.Errorf("the instance waits as %+v", s)
	}
}

func TestADeletedAppStartsEmptyOnlyIfEveryNodeHasAnswered(t *testing.T) {
	h := newWritingHome(t)
	deleted := h.deleteWeb("")
	h.addDeadNode()
	h.wantMessage("restore --deleted shop-web", api.ExitUnreachable, "does not answer: beta", "form restore --deleted shop-web --accept-loss")
	if h.service("web").ID != "" {
		t.Fatal("the refused restore has created the instance")
	}
	h.wantMessage("restore --deleted shop-web --accept-loss --timeout 1m", api.ExitOK, "starts with the files of its pack")
	if h.service("web").Pack != deleted.Pack {
		t.Errorf("the instance is %+v", h.service("web"))
	}
}

func TestTheDiskOfOneReplicaHidesNoSilentNode(t *testing.T) {
	h := newWritingHome(t)
	deleted := h.deleteWeb("--replicas 2")
	h.daemon.left = []api.LeftVolumes{keptDisk(deleted, 1)}
	h.addDeadNode()
	h.past.Add(history.PastEvent{Time: time.Now().Add(-time.Hour), Kind: "instance-deleted", Instance: deleted.ID, Name: deleted.Name, Owner: deleted.Owner, Slot: -1})
	h.wantMessage("restore --deleted shop-web --timeout 1m", api.ExitUnreachable, "does not answer: beta", "form restore --deleted shop-web --accept-loss")
	if h.service("web").ID != "" {
		t.Error("the refused restore has created the instance")
	}
}

func TestTheDiskOfADeletedAppCanBeErased(t *testing.T) {
	h := newWritingHome(t)
	h.daemon.left = []api.LeftVolumes{keptDisk(h.deleteWeb(""), 0)}
	h.wantOutput("disk erase shop-web -y", "erased the data of shop-web/0")
	h.wantMessage("restore --deleted shop-web --timeout 1m", api.ExitNotFound, "no reachable node has data of")
}
