package vmhost

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// One guest goes through all that only QEMU can show, and then boots from its standby's copy.
func TestGuestUsesCopiedDisks(t *testing.T) {
	t.Parallel()
	a, b := newCopyNode(t, copiedRig(t).limited(t, generous), 1), newCopyNode(t, copiedRig(t), 2)
	vm, ctx := a.r.vm, t.Context()
	vm.Leased = true
	a.found(b)
	a.sync(t, vm)
	log := a.runningLog()
	end := b.follow(log)
	must(t, a.RunUntil(ctx, vm.ID, boottime.Now()+time.Hour))
	first := a.run(vm)
	checkConfinement(t, filepath.Join(a.r.cfg.Dir, vm.ID))
	a.shell(t, "echo system >/etc/kept; seq 1000 >/data/rows; sync")
	for _, size := range []uint64{128 << 20, 256 << 20} {
		vm = withVolume(vm, size)
		vm.Restart++
		if a.run(vm).PID != first.PID {
			t.Fatal("the VM was restarted to grow its volumes")
		}
	}
	a.shell(t, "fallocate -l 150M /data/large; sync")
	must(t, a.TakeCheckpointWithDisk(ctx, vm.ID, "both", ""))
	if list, err := a.Checkpoints(vm.ID); err != nil || list[0].Used > 64<<20 {
		t.Errorf("the checkpoint has the holes too: %+v: %v", list, err)
	}

	go a.Exec(ctx, vm.ID, guestwire.ExecRequest{Argv: []string{"sh", "-c", "sync; echo b >/proc/sysrq-trigger"}}, discardConn(t))
	a.await(t, a.r, vm.ID, "rebooted", func(s vmspec.Status) bool { return ready(s) && s.PID != first.PID && s.ShimPID == first.ShimPID })

	// Without its standby the guest waits. It can be paused meanwhile, and sees no error.
	end()
	a.shell(t, "(seq 1001 2000 >>/data/rows && sync /data/rows; echo $? >/run/synced) >/dev/null 2>&1 &")
	a.await(t, a.r, vm.ID, "waiting for its standby", func(s vmspec.Status) bool { return s.Why.Code == codes.AwaitsCopy })
	must(t, a.Pause(ctx, vm.ID))
	a.await(t, a.r, vm.ID, "paused", func(s vmspec.Status) bool { return s.Reason == shimwire.PausedReason })
	must(t, a.RunUntil(ctx, vm.ID, boottime.Now()+time.Hour))
	if got := a.shell(t, "cat /run/synced 2>/dev/null || true"); got != "" {
		t.Errorf("a flush ended without the standby, with %s", got)
	}
	end = b.follow(log)
	if got := a.shell(t, "until test -s /run/synced; do sleep 0.1; done; cat /run/synced; dmesg | grep -i 'I/O error' || true"); got != "0" {
		t.Errorf("after the standby's return: %s", got)
	}

	// It can be killed while it waits, too.
	end()
	a.shell(t, "(echo lost >/data/unconfirmed; sync) >/dev/null 2>&1 &")
	a.setRule(nil, true)
	must(t, a.KillVM(ctx, vm.ID))
	c := a.openCopy(false)
	if !c.State().Clean {
		t.Error("the shim did not close its log")
	}
	must(t, c.Close())

	b.hold(2)
	vm.Leased = false
	b.run(vm)
	if got := strings.Fields(b.shell(t, "cat /etc/kept; wc -l </data/rows")); strings.Join(got, " ") != "system 2000" {
		t.Errorf("the standby's guest has %q", got)
	}
}

// A guest starts beside a blank one and begins its log. Its data then survives a release, and reaches the standby.
func TestGuestBeginsItsLogAfterAnUpdateBeside(t *testing.T) {
	t.Parallel()
	r := copiedRig(t)
	r.cfg.CheckpointEvery, r.vm.VolumeBytes, r.vm.Guest.Volumes = time.Hour, 0, nil
	a, b := newCopyNode(t, r, 1), newCopyNode(t, fakeRig(t), 2)
	hasWritten := func(level codes.Written) func(vmspec.Status) bool {
		return func(s vmspec.Status) bool { return s.Written == level }
	}
	a.found()
	a.run(r.vm)
	a.await(t, r, r.vm.ID, "known to be blank", hasWritten(codes.WrittenNothing))
	b.follow(a.runningLog())()

	both, next := r.vm, r.vm
	next.Pack, next.Restart, both.Next = "second", 1, &next
	a.sync(t, both)
	before := a.await(t, r, next.ID, "two ready VMs", func(s vmspec.Status) bool { return s.Next != nil && ready(*s.Next) })
	if s := a.runAlone(next); s.PID != before.Next.PID {
		t.Fatalf("want the next VM, without a restart: %+v", s)
	}
	end := b.follow(a.runningLog())
	a.shell(t, "echo order >/shop.db; sync")
	a.await(t, r, next.ID, "known to have data", hasWritten(codes.WrittenData))
	a.stop(next)
	end()
	b.followAtRest(a)
	holders, standbys := filepath.Join(r.cfg.Dir, next.ID, rundir.DiskFile), filepath.Join(b.r.cfg.Dir, ".copies", next.ID, "root.raw")
	if out, err := exec.Command("cmp", holders, standbys).CombinedOutput(); err != nil {
		t.Errorf("the standby has another disk: %v: %s", err, out)
	}

	a.run(next)
	a.shell(t, "echo last >>/shop.db")
	next.Pack, next.Restart, next.Lowers = "third", 2, next.Lowers[1:]
	a.run(next)
	list, err := a.Checkpoints(next.ID)
	if err != nil || len(list) != 1 || list[0].Pack != "second" {
		t.Fatalf("checkpoints: %+v, %v", list, err)
	}
	a.shell(t, "echo later >>/shop.db")
	must(t, a.RequestRestoreWithDisk(next.ID, list[0].Name, DiskTarget{Incarnation: next.Incarnation, Pack: next.Pack}))
	next.Restart++
	a.run(next)
	if got := a.shell(t, "cat /shop.db"); got != "order\nlast" {
		t.Errorf("the checkpoint of the release has %q", got)
	}
}

func TestCopiedGuestInTrouble(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	r := copiedRig(t)
	r.cfg.CheckpointEvery, r.vm.StopTimeout = time.Hour, 4*time.Second
	remount := func(flags uintptr, size string) error {
		return syscall.Mount("tmpfs", r.cfg.Dir, "tmpfs", flags, "mode=0711,size="+size)
	}
	must(t, os.MkdirAll(r.cfg.Dir, 0o711))
	if err := remount(0, "64m"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	t.Cleanup(func() {
		killVMs(t, r.cfg.Dir)
		must(t, syscall.Unmount(r.cfg.Dir, syscall.MNT_DETACH))
	})
	a, b, vm := newCopyNode(t, r, 1), newCopyNode(t, fakeRig(t), 2), r.vm
	const await = "until test -s /run/done; do sleep 0.1; done; cat /run/done; dmesg | grep -i 'I/O error' || true"
	a.found(b)
	a.sync(t, vm)
	end := b.follow(a.runningLog())
	a.run(vm)

	a.shell(t, "(yes | head -c 80M >/big && sync; echo $? >/run/done) >/dev/null 2>&1 &")
	a.await(t, r, vm.ID, "paused on a full host", func(s vmspec.Status) bool { return strings.Contains(s.Reason, "No space left") })
	must(t, remount(syscall.MS_REMOUNT, "2g"))
	if got := a.shell(t, await); got != "0" {
		t.Errorf("after the host was full: %s", got)
	}

	stall := func() {
		a.shell(t, "rm -f /run/done; (date >/data/now && sync /data/now; echo $? >/run/done) >/dev/null 2>&1 &")
		a.await(t, r, vm.ID, "waiting for its standby", func(s vmspec.Status) bool { return s.Why.Code == codes.AwaitsCopy })
	}
	end()
	stall()
	must(t, a.TakeCheckpoint(t.Context(), vm.ID, "stalled", ""))
	b.follow(a.runningLog())
	if got := a.shell(t, await); got != "0" {
		t.Errorf("after a checkpoint without the standby: %s", got)
	}

	a.shell(t, "echo last >/data/row")
	a.hold(2)
	vm.Incarnation, vm.Pack = "2", "second"
	a.run(vm)
	if list := names(t, a.Manager, vm.ID); len(list) != 2 || a.shell(t, "cat /data/row") != "last" {
		t.Errorf("the release has lost a row, or its checkpoint is not among %q", list)
	}

	a.hold(2, b)
	_, err := a.runningLog().SetRule(t.Context(), *a.rule)
	must(t, err)
	stall()
	a.stop(vm)
	c := a.openCopy(false)
	defer c.Close()
	if log, err := os.ReadFile(filepath.Join(r.cfg.Dir, vm.ID, rundir.ShimLog)); !c.State().Clean || strings.Contains(string(log), "SIGKILL") {
		t.Errorf("a stop without the standby was not orderly: %v\n%s", err, log)
	}
}

func copiedRig(t *testing.T) rig {
	r := quickRig(t)
	r.vm = copiedVM(r)
	r.vm.DiskBytes, r.vm.Guest.Entrypoint, r.vm.Guest.Expose = 256<<20, nil, nil
	return r
}
