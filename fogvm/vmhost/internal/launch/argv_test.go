package launch

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/golden"
)

// The golden files have one argument per line, for review.
func TestArgvGolden(t *testing.T) {
	vm := vmspec.VM{ID: "web-0", VCPU: 4, MemoryBytes: 640 << 20, DiskBytes: 5 << 30, Lowers: []string{"/s/layer", "/s/modules", "/s/rootfs"}}
	fd := descriptors{qmp: 3, console: 4, agent: 5, nic: 6, kernel: 7, initrd: 8, disk: 9, lowers: []int{10, 11, 12}}
	for _, accel := range []string{"kvm", "tcg"} {
		got := strings.Join(qemuArgv(vmspec.Spec{QEMU: "/usr/bin/qemu-system-x86_64", Accel: accel, VM: vm}, fd), "\n") + "\n"
		golden.Check(t, "testdata/argv-"+accel+".txt", got)
	}
	golden.Check(t, "testdata/argv-arm64.txt", strings.Join(qemuArgv(vmspec.Spec{QEMU: "qemu-system-aarch64", Accel: "tcg", VM: vm, CounterKHz: 54000}, fd), "\n")+"\n")
}

func TestAnOldQEMUReadsNBDInItsMainThread(t *testing.T) {
	for isOld, want := range map[bool]int{true: 0, false: 2} {
		argv := strings.Join(qemuArgv(vmspec.Spec{NBDInMainThread: isOld}, descriptors{disk: 9, volumes: 10, byNBD: true}), " ")
		if strings.Count(argv, "iothread=") != want {
			t.Errorf("want %d disks with their own thread: %s", want, argv)
		}
	}
}

// The guest finds the mesh through its first NIC.
func TestArgvPutsTheBridgeNICSecond(t *testing.T) {
	all := strings.Join(qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "tcg", VM: vmspec.VM{ID: "web-0"}}, descriptors{nic: 6, bridge: 13, bridgeMAC: "02:00:00:00:00:01"}), " ")
	first := strings.Index(all, "mac="+guestnet.GuestMAC)
	second := strings.Index(all, "-netdev tap,id=bridge,fd=13 -device virtio-net-pci,netdev=bridge,mac=02:00:00:00:00:01,romfile=")
	if first < 0 || second < first {
		t.Errorf("the bridge NIC is missing or comes before the first NIC: %s", all)
	}
}

// QEMU gets only descriptors, so it needs no permissions on the host's folders.
func TestArgvHasNoPaths(t *testing.T) {
	vm := vmspec.VM{ID: "web-0", VCPU: 1, MemoryBytes: 128 << 20, Kernel: "/secret/k", Initrd: "/secret/i", Lowers: []string{"/secret/l"}}
	for _, arg := range qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "tcg", VM: vm}, descriptors{lowers: []int{9}}) {
		if strings.Contains(arg, "/secret") {
			t.Errorf("path in %q", arg)
		}
	}
}

func TestKernelCommandLineSelectsSystemd(t *testing.T) {
	for init, want := range map[string]bool{"": false, guestwire.InitAgent: false, guestwire.InitSystemd: true} {
		vm := vmspec.VM{Guest: guestwire.Config{Init: init}}
		if got := strings.Contains(strings.Join(qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "tcg", VM: vm}, descriptors{}), " "), " FORMATION_INIT=systemd"); got != want {
			t.Errorf("INIT %q: %v", init, got)
		}
	}
}

// With KVM the guest reads the rate from kvmclock.
func TestEmulatedGuestGetsTheTSCRate(t *testing.T) {
	for accel, want := range map[string]bool{"tcg": true, "kvm": false} {
		argv := strings.Join(qemuArgv(vmspec.Spec{Accel: accel, CounterKHz: 2400000}, descriptors{}), " ")
		if strings.Contains(argv, " tsc_early_khz=2400000 ") != want {
			t.Errorf("%s: %s", accel, argv)
		}
	}
}

func TestOnlyAnEmulatedGuestOfATestHasFixedAddresses(t *testing.T) {
	for _, accel := range []string{"tcg", "kvm"} {
		for _, asked := range []bool{true, false} {
			argv := strings.Join(qemuArgv(vmspec.Spec{Accel: accel, FixedAddresses: asked}, descriptors{}), " ")
			if strings.Contains(argv, "norandmaps") != (asked && accel == "tcg") {
				t.Errorf("%s, asked for: %t: %s", accel, asked, argv)
			}
		}
	}
}

func TestNoGuestGetsPageMergingOrNestedVirtualisation(t *testing.T) {
	for how, fd := range map[string]descriptors{"booted": {}, "from a template": {ram: 9}, "making a template": {ram: 9, template: true}} {
		want := map[string][]string{"-machine": {"mem-merge=off"}, "-cpu": {"vmx=off", "svm=off"}}
		if fd.ram != 0 {
			want["-object"] = []string{"memory-backend-file", "merge=off"}
		}
		for _, accel := range []string{"kvm", "tcg"} {
			argv := qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: accel}, fd)
			for option, settings := range want {
				got := strings.Split(argv[slices.Index(argv, option)+1], ",")
				for _, setting := range settings {
					if !slices.Contains(got, setting) {
						t.Errorf("%s, %s: %s %v lacks %s", how, accel, option, got, setting)
					}
				}
			}
		}
	}
}

func TestConfidentialArgvGolden(t *testing.T) {
	boot := attest.Boot{CommandLine: "measured", Firmware: attest.Firmware{Table: 0x810c00}}
	replica := vmspec.VM{ID: "db-0", VCPU: 2, MemoryBytes: 512 << 20, DiskBytes: 1 << 30, Lowers: []string{"/s/layer", "/s/rootfs"},
		Confidential: &vmspec.Confidential{CBit: 51, ReducedBits: 1, Boot: boot, Start: custody.Start{Launch: custody.Launch{Instance: "db"}}}}
	keeper := vmspec.VM{ID: "keys", VCPU: 1, MemoryBytes: 256 << 20, Confidential: &vmspec.Confidential{Simulated: true, Boot: boot}}
	for name, argv := range map[string][]string{
		"snp": qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "kvm", VM: replica},
			descriptors{qmp: 3, console: 4, agent: 5, nic: 6, kernel: 7, initrd: 8, disk: 9, volumes: 10, firmware: 11, trees: 12, lowers: []int{13, 14}}),
		"simulated-keeper": qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "tcg", VM: keeper, EditsKernel: true, CounterKHz: 2400000, FixedAddresses: true},
			descriptors{qmp: 3, console: 4, agent: 5, nic: 6, kernel: 7, initrd: 8, firmware: 9, hashes: 10}),
	} {
		golden.Check(t, "testdata/argv-"+name+".txt", strings.Join(argv, "\n")+"\n")
	}
}

func TestArgvLimitsTheTranslationBuffer(t *testing.T) {
	argv := strings.Join(qemuArgv(vmspec.Spec{QEMU: "qemu", Accel: "tcg", VM: vmspec.VM{}}, descriptors{}), " ")
	if !strings.Contains(argv, "tb-size=256") {
		t.Error(argv)
	}
}
