package keeper

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// testKeeper answers for a shim in this process.
func testKeeper(t testing.TB, dir string) *keeper {
	return &keeper{dir: dir, log: testLogger(t), logFiles: logged.SourceOf(dir), shimPID: os.Getpid()}
}

func TestKeeperGivesAShimOnlyWhatItsVMNeeds(t *testing.T) {
	vms := t.TempDir()
	dir, other := filepath.Join(vms, "web-0"), filepath.Join(vms, "other-0", rundir.DiskFile)
	for _, path := range []string{filepath.Join(dir, rundir.DiskFile), filepath.Join(dir, rundir.SpecFile), disks.DiskPaths(dir)[logged.Volumes], other} {
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("{}"), 0o600)))
	}
	plain, copied, arriving := testKeeper(t, dir), testKeeper(t, dir), testKeeper(t, dir)
	copied.spec.Rule = new(copyrules.Rule)
	arriving.spec.Arrival, arriving.arrives = new(vmspec.Arrival), true
	useLog := func(op, path string) keeperwire.Request {
		return keeperwire.Request{Op: keeperwire.AskUseLogFiles, Log: logged.SourceRequest{Op: op, Path: path}}
	}
	copyTo := func(op keeperwire.Op, name string) keeperwire.Request {
		return keeperwire.Request{Op: op, Bytes: 1 << 20, Copies: [2]keeperwire.CopyFile{{Name: name}}}
	}
	found, _, err := copied.answer(useLog("files", ""))
	must(t, errors.Join(err, os.MkdirAll(found.Log.Files.Dir, 0o700)))
	root := found.Log.Files.Disks[logged.Root]
	for _, c := range []struct {
		what    string
		keeper  *keeper
		request keeperwire.Request
		allowed bool
	}{
		{"its log", plain, keeperwire.Request{Op: keeperwire.AskOpenLog, Name: rundir.AppLog}, true},
		{"its definition", plain, keeperwire.Request{Op: keeperwire.AskOpenLog, Name: rundir.SpecFile}, false},
		{"another VM's log", plain, keeperwire.Request{Op: keeperwire.AskOpenLog, Name: "../other-0/" + rundir.AppLog}, false},
		{"any file of the host", plain, keeperwire.Request{Op: keeperwire.AskOpenHostFile, Name: other}, false},
		{"a log of disks that have none", plain, useLog("files", ""), false},
		{"the log before its arrival", arriving, useLog("files", ""), false},
		{"a copied disk without the lock", copied, useLog("open", root), false},
		{"the lock", copied, useLog("lock", ""), true},
		{"a copied disk", copied, useLog("open", root), true},
		{"another VM's disk", copied, useLog("open", other), false},
		{"a note beside the log", copied, useLog("open", filepath.Join(filepath.Dir(root), "copy.json")), false},
		{"a sync of another folder", copied, useLog("sync-dir", vms), false},
		{"the end of the lock", copied, useLog("unlock", ""), true},
		{"a smaller disk, which stays as it is", plain, keeperwire.Request{Op: keeperwire.AskGrowDisk, Bytes: 1}, true},
		{"volumes that it does not have", plain, keeperwire.Request{Op: keeperwire.AskGrowDisk, Disk: logged.Volumes, Bytes: 9}, false},
		{"a third disk", plain, keeperwire.Request{Op: keeperwire.AskGrowDisk, Disk: 2}, false},
		{"a copy", plain, copyTo(keeperwire.AskCreateCopies, ".copy-system"), true},
		{"a note about the volumes", plain, copyTo(keeperwire.AskCreateCopies, "volumes.json"), false},
		{"the removal of the volumes", plain, copyTo(keeperwire.AskRemoveCopies, rundir.DiskFile), false},
		{"a copy before its arrival", arriving, copyTo(keeperwire.AskCreateCopies, ".copy"), false},
		{"a run directory without an arrival", plain, keeperwire.Request{Op: keeperwire.AskAdoptRunDir}, false},
		{"a template that it does not have", plain, keeperwire.Request{Op: keeperwire.AskLaunchVM, FromTemplate: true}, false},
		{"something unknown", plain, keeperwire.Request{Op: "other"}, false},
	} {
		_, files, err := c.keeper.answer(c.request)
		filecall.CloseFiles(files)
		if c.allowed && err != nil || !c.allowed && (!errors.Is(err, fs.ErrPermission) || len(files) > 0) {
			t.Errorf("the shim asks for %s, and gets %d files: %v", c.what, len(files), err)
		}
	}
	for _, path := range disks.DiskPaths(dir) {
		if data, err := os.ReadFile(path); string(data) != "{}" {
			t.Errorf("%s has %q: %v", path, data, err)
		}
	}
}

func TestShimCannotChooseWhichProcessesTheManagerKills(t *testing.T) {
	k := testKeeper(t, t.TempDir())
	k.spec.VM.ID = "web-0"
	for _, claimed := range []int{0, 12345} {
		var saved rundir.SavedState
		must(t, errors.Join(k.saveStatus(vmspec.Status{ID: "other-0", PID: claimed, ShimPID: claimed}), durable.ReadJSON(k.pathOf(rundir.StateFile), &saved)))
		if saved.ID != "web-0" || saved.PID != 0 || saved.ShimPID != k.shimPID || saved.KeeperPID != os.Getpid() {
			t.Errorf("the state is %+v", saved)
		}
	}
}

func TestAHangCountsOnceEmulationHasBootedTheGuest(t *testing.T) {
	for mayEmulate, want := range map[bool]string{true: "tcg", false: "kvm"} {
		vms := t.TempDir()
		k := testKeeper(t, filepath.Join(vms, "web-0"))
		k.spec.Accel, k.spec.MayEmulate = "kvm", mayEmulate
		reply, _, err := k.answer(keeperwire.Request{Op: keeperwire.AskReportHungBoot})
		if err != nil || reply.Accel != want {
			t.Errorf("the hung guest continues with %q, want %s: %v", reply.Accel, want, err)
		}
		if rundir.HasKVMHung(vms, k.log) {
			t.Error("a guest that has not booted at all counts against KVM")
		}
		k.recordBoot()
		if rundir.HasKVMHung(vms, k.log) != mayEmulate {
			t.Errorf("after a boot with %s, KVM counts as hung: %v", want, !mayEmulate)
		}
	}
}

func TestSlowGuestDoesNotCountAgainstAKVMThatBootsOthers(t *testing.T) {
	vms, log := t.TempDir(), testLogger(t)
	newKeeper := func(id string) *keeper {
		return &keeper{dir: filepath.Join(vms, id), log: log, spec: vmspec.Spec{Accel: "kvm", MayEmulate: true}}
	}
	early, good, late := newKeeper("early"), newKeeper("good"), newKeeper("late")
	early.fallBackToEmulation()
	early.recordBoot()
	good.recordBoot()
	must(t, os.WriteFile(filepath.Join(vms, rundir.BootedFile), []byte("an earlier boot\n"), 0o600))
	if slow := late.fallBackToEmulation(); slow != "kvm" || rundir.HasKVMHung(vms, log) {
		t.Errorf("the slow guest continues with %s, and KVM counts as hung: %v", slow, rundir.HasKVMHung(vms, log))
	}
}
