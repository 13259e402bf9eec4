package vmhost

import (
	"bytes"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

func (h *tableHost) upload(restore string) error {
	return h.ReceiveRestore(h.t.Context(), h.vm.ID, restore, bytes.NewReader(h.backup.Bytes()))
}

// step lets the worker of h.vm act once, and returns the VM's status. No guest becomes ready.
func (h *tableHost) step() vmspec.Status {
	h.t.Helper()
	must(h.t, h.Sync(h.t.Context(), []vmspec.VM{h.vm}))
	_, _, err := h.workers[h.vm.ID].reconcileStep(h.t.Context())
	must(h.t, err)
	return h.workers[h.vm.ID].currentStatus()
}

func (h *tableHost) wantRestored(restore string, rows int) {
	h.t.Helper()
	if s, n := h.step(), h.rows(h.volumes()); s.Restored != restore || !s.HasVolumes || n != rows {
		h.t.Errorf("the volumes have %d rows, and the status is %+v; want %d rows from the restore %q", n, s, rows, restore)
	}
}

func TestNewVMWaitsForItsData(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	h.vm.ID, h.vm.Restore = "copy-0", "r1"
	h.step()
	must(t, h.upload("another"))
	if s := h.step(); s.Why.Code != codes.AwaitsData || s.Launches > 0 || s.HasVolumes {
		t.Fatalf("before its data arrives, the VM has the status %+v; want it to wait, and never to have started", s)
	}
	must(t, h.upload("r1"))
	if s := h.step(); s.Launches != 1 || s.Why.Code == codes.AwaitsData {
		t.Errorf("with its data, the VM has the status %+v; want one start", s)
	}
	h.wantRestored("r1", 4) // although its app has never been ready
}

func TestRestoreIsCarriedOutOnce(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	must(t, h.upload("r1"))
	h.vm.Restore = "r1"
	h.wantRestored("r1", 4)
	h.insert(6)
	must(t, h.upload("r1"))
	h.boot(h.cfg.Dir)
	h.vm.Restart++
	h.wantRestored("r1", 6)
}

func TestVMWithDataRunsOnWhileTheDataOfARestoreIsMissing(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.vm.Restore = "r1"
	if s := h.step(); s.Launches != 1 || h.workers[h.vm.ID].currentVM() == nil {
		t.Errorf("the VM was stopped or restarted: %+v", s)
	}
	h.wantRestored("", 9)
}

func TestStoppedVMIsRestoredAndStaysStopped(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	h.vm.Run = false
	h.step()
	must(t, h.upload("r1"))
	h.vm.Restore = "r1"
	h.wantRestored("r1", 4)
	if s := h.step(); s.Phase != vmspec.Stopped || s.Launches != 1 {
		t.Errorf("the status is %+v, want stopped", s)
	}
}

func TestEarlierRequestForACheckpointDoesNotUndoARestore(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	must(t, h.RequestRestore(h.vm.ID, "rows-8"))
	must(t, h.upload("r1"))
	h.vm.Restore, h.vm.Restart = "r1", h.vm.Restart+1
	h.wantRestored("r1", 4)
}

func TestOnlyUploadsThatNoSpecNamesExpire(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	must(t, h.upload("named"))
	must(t, h.upload("forgotten"))
	h.clock = time.Now().Add(2 * time.Hour)
	wantUploads := func(when string, n int) {
		must(t, h.disks.Tidy())
		if left, err := filepath.Glob(filepath.Join(h.disks.VolumesOf(h.vm.ID), "upload-*")); err != nil || len(left) != n {
			t.Errorf("%s, the uploads are %v, want %d: %v", when, left, n, err)
		}
	}
	h.boot(h.cfg.Dir)
	wantUploads("before the node knows the spec", 2)
	h.vm.Restore = "named"
	must(t, h.Sync(t.Context(), []vmspec.VM{h.vm}))
	wantUploads("afterwards", 1)
	h.wantRestored("named", 4)
}

// A client may restore through a checkpoint and a restart. The app may then fail, for example without its secrets.
func TestCheckpointKeepsAReplicaHereBeforeItsFirstGoodStart(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	h.vm.ID = "copy-0"
	h.step()
	must(t, h.ReceiveCheckpoint(t.Context(), h.vm.ID, "restored", "", &h.backup))
	must(t, h.RequestRestore(h.vm.ID, "restored"))
	h.vm.Restart++
	h.wantRestored("", 4)
}

func TestDeletedVolumesRememberTheNamesOfTheirSecrets(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.vm.Secrets, h.vm.MissingSecrets = []guestwire.Secret{{Name: "DB", Value: []byte("hunter2")}}, []string{"API", "DB"}
	h.step()
	h.replace("new-0")
	if left := h.UnusedVolumes(); len(left) != 1 || left[0].Secrets != "API DB" {
		t.Errorf("the unused volumes are %+v; want them to name the secrets API and DB", left)
	}
}

func (h *tableHost) bind(restore, checkpoint string) {
	must(h.t, h.BindCheckpoint(h.t.Context(), h.vm.ID, restore, checkpoint, DiskTarget{}))
}

func TestBoundCheckpointReturnsWithItsReleaseAndOnlyOnce(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.bind("r1", "rows-4")
	h.vm.Restart++
	h.wantRestored("", 9) // no spec names it

	h.vm.Restore, h.vm.PrecedesRestore = "r1", true
	h.wantRestored("", 9)
	h.clock = h.clock.Add(48 * time.Hour)
	must(t, h.disks.Tidy())
	if h.DropCheckpoint(h.vm.ID, "rows-4") == nil {
		t.Fatal("the checkpoint of a signed order was deleted")
	}
	h.vm.Pack, h.vm.Incarnation, h.vm.PrecedesRestore = "second", "2", false
	h.wantRestored("r1", 4)

	h.insert(6)
	h.boot(h.cfg.Dir)
	h.vm.Restart++
	h.wantRestored("r1", 6)

	h.bind("r2", "rows-8")
	h.vm.Restore = "r2"
	h.wantRestored("r2", 8)
	h.vm.Restore, h.vm.Restart = "r1", h.vm.Restart+1 // a key that may deploy can sign this
	h.wantRestored("r2", 8)
}

func TestBindingThatNoSpecNamesExpires(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.bind("r1", "rows-4")
	h.clock = h.clock.Add(2 * time.Hour)
	must(t, h.disks.Tidy())
	h.vm.Restore = "r1"
	h.wantRestored("", 9)
}

func TestOutdatedVolumesDoNotStartInPlaceOfLostOnes(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.vm.Run = false
	h.step()
	h.vm.Run, h.vm.Restore, h.vm.NeedsRestore = true, "r1", true
	if s := h.step(); s.Why.Code != codes.AwaitsData {
		t.Errorf("the status is %+v, want it to wait", s)
	}
}

func TestBindingWithoutItsCheckpointKeepsTheReleaseWaiting(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.bind("r1", "rows-4")
	h.clock = h.clock.Add(time.Minute)
	must(t, h.DropCheckpoint(h.vm.ID, "rows-4"))
	h.vm.Restore, h.vm.RestoreIsRequired, h.vm.Restart = "r1", true, h.vm.Restart+1
	if s := h.step(); s.Why.Code != codes.AwaitsData {
		t.Errorf("the status is %+v, want it to wait", s)
	}
}
