package vmhost

import (
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/run"
)

func withVolume(vm vmspec.VM, size uint64) vmspec.VM {
	vm.VolumeBytes, vm.Guest.Volumes = size, []run.Volume{{Path: "/data", Bytes: size}}
	return vm
}

func TestOnlyLargerDisksNeedNoRestart(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*vmspec.VM)
		launches int
	}{
		"a larger volume":             {func(vm *vmspec.VM) { *vm = withVolume(*vm, 512<<20) }, 1},
		"a larger disk":               {func(vm *vmspec.VM) { vm.DiskBytes *= 2 }, 1},
		"a larger disk and a restart": {func(vm *vmspec.VM) { vm.DiskBytes, vm.Settings = 2<<30, 8 }, 2},
		"a larger disk and new files": {func(vm *vmspec.VM) { vm.DiskBytes, vm.Lowers = 2<<30, []string{"new"} }, 2},
		"a second volume": {func(vm *vmspec.VM) {
			vm.VolumeBytes, vm.Guest.Volumes = 512<<20, append(vm.Guest.Volumes, run.Volume{Path: "/more", Bytes: 256 << 20})
		}, 2},
		"the same sizes": {func(*vmspec.VM) {}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			r := fakeRig(t)
			vm := withVolume(r.vm, 256<<20)
			vm.Settings, vm.Pack = 7, "first"
			m := r.manage(t)
			m.sync(t, vm)
			m.await(t, r, vm.ID, "ready", ready)
			vm.Restart, vm.Pack = 1, "second"
			c.change(&vm)
			m.sync(t, vm)
			changed := func(s vmspec.Status) bool {
				return ready(s) && s.Restart == 1 && s.Pack == "second" && s.Size == sizeOf(vm)
			}
			if s := m.await(t, r, vm.ID, "changed", changed); s.Launches != c.launches {
				t.Errorf("%d launches, want %d", s.Launches, c.launches)
			}
			m.end(t)
			r.manage(t).await(t, r, vm.ID, "unchanged under a new Manager", changed)
		})
	}
}

// The guest can use the space at once, and checkpoints from before and after are intact.
func TestDisksGrowWhileTheGuestRuns(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	vm := withVolume(r.vm, 64<<20)
	vm.Settings, vm.Guest.Entrypoint, vm.Guest.Expose = 7, nil, nil
	m := r.manage(t)
	apply := func() vmspec.Status {
		vm.Restart++
		m.sync(t, vm)
		return m.await(t, r, vm.ID, "ready", func(s vmspec.Status) bool { return ready(s) && s.Restart == vm.Restart })
	}
	sums := map[string]string{}
	checkpoint := func(name, script string) {
		sums[name] = m.shell(t, script+"; cksum /data/*")
		if err := m.TakeCheckpoint(t.Context(), vm.ID, name, ""); err != nil {
			t.Fatal(err)
		}
	}
	before := apply()
	checkpoint("small", "seq 1000 >/data/rows; fallocate -l 1G /data/full 2>/dev/null || true")
	vm = withVolume(vm, 512<<20)
	vm.DiskBytes = 2 << 30
	if after := apply(); after.PID != before.PID {
		t.Fatal("the VM was restarted to grow its disks")
	}
	checkpoint("large", "fallocate -l 1500M /root/much; yes | head -c 30M >/data/more; seq 1001 2000 >>/data/rows")
	for _, name := range []string{"small", "large"} {
		if err := m.RequestRestore(vm.ID, name); err != nil {
			t.Fatal(err)
		}
		apply()
		if got := m.shell(t, "cksum /data/*"); got != sums[name] {
			t.Errorf("checkpoint %s has %q, want %q", name, got, sums[name])
		}
	}
}
