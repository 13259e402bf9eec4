package launch

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/formthefog/formation/internal/tools"
)

// A board has all of QEMU's command line that differs by architecture.
type board struct {
	machine, options    string
	kvmCPU, emulatedCPU string
	kernelArgs          string
	accelKernelArgs     map[string]string // appended to kernelArgs, by accelerator
	hasTSC              bool
	// ram is the ID that QEMU gives the memory by itself. Both ends of a live move need the same ID.
	ram string
	// memoryStep is what the memory must be a multiple of, in KiB: QEMU's alignment, and the host's largest page.
	memoryStep int64

	// probeROM returns firmware that ends QEMU at once, with the status probeDone.
	probeROM  func() []byte
	probeArgs []string
	probeDone int
}

// boardOf returns the board of an emulator. One with an unusual name counts as that for this machine.
func boardOf(qemu string) board {
	for arch, b := range boards { // any order: at most one matches
		if tools.QEMU(arch).Name == filepath.Base(qemu) {
			return b
		}
	}
	return boards[runtime.GOARCH]
}

// noNesting keeps guests from running VMs of their own, for which the host's kernel would emulate
// much more of the processor. On arm64 that is the default.
const noNesting = ",vmx=off,svm=off"

// The kernel's arguments:
//
//   - quiet: each console line costs a VM exit, which adds up to seconds under emulation. Errors
//     still appear.
//   - panic=-1 with -no-reboot ends QEMU when the kernel panics.
//   - net.ifnames=0 needs no udev; 8250.nr_uarts=1 probes one port, not four.
//   - no_timer_check, tsc=reliable: QEMU's timers need no test.
//   - i8042.*: there is no keyboard controller to wait for.
//   - cryptomgr.notests: the kernel's cipher self-tests take a fifth of a boot.
//   - random.trust_cpu with virtio-rng: sshd need not wait for entropy to generate its keys.
var boards = map[string]board{
	"amd64": {
		machine: "q35", options: ",usb=off,vmport=off,smbus=off,sata=off", ram: "pc.ram", memoryStep: 8, hasTSC: true,
		kvmCPU: "host" + noNesting,
		// With erms a guest copies memory byte by byte, and la57 adds a level to each page walk.
		// QEMU has fsrm from version 8 on, and Linux hangs in its boot with fsrm and no erms.
		emulatedCPU: "max,erms=off,fsrm=off,la57=off" + noNesting,
		kernelArgs: "console=ttyS0 quiet panic=-1 rdinit=/init net.ifnames=0 " +
			"8250.nr_uarts=1 no_timer_check tsc=reliable rcupdate.rcu_expedited=1 " +
			"i8042.noaux i8042.nomux i8042.nopnp i8042.dumbkbd cryptomgr.notests random.trust_cpu=on",
		accelKernelArgs: map[string]string{
			// In QEMU before 8.0, cmpxchg16b can leave garbage in the flags. An interrupt then makes that garbage take
			// effect, and the kernel panics in its allocator. Programs keep the instruction, because x86-64-v2 demands it.
			"tcg": " clearcpuid=cx16",
			// Linux uses the HPET only during its boot, but QEMU 10 goes on waking for each of its ticks.
			"kvm": " nohpet",
		},
		probeArgs: []string{"-device", "isa-debug-exit,iobase=0xf4,iosize=1"}, probeDone: 0x10<<1 | 1,
		probeROM: func() []byte {
			const size, resetVector = 64 << 10, 0xfff0
			rom := make([]byte, size)
			copy(rom[resetVector:], []byte{
				0xba, 0xf4, 0x00, // mov dx, 0xf4
				0xb0, 0x10, //       mov al, 0x10
				0xee, //             out dx, al
				0xf4, //             hlt
			})
			return rom
		},
	},
	"arm64": {
		// Under KVM, max is the host's interrupt controller: version 2 on a Raspberry Pi, and 3 on servers.
		machine: "virt", options: ",gic-version=max,usb=off", ram: "mach-virt.ram", memoryStep: 64,
		kvmCPU: "host",
		// Signed pointers would cost an emulated cipher for each call of a function.
		emulatedCPU: "max,pauth=off,sve128=on",
		kernelArgs:  "console=ttyAMA0 quiet panic=-1 rdinit=/init net.ifnames=0 rcupdate.rcu_expedited=1 cryptomgr.notests random.trust_cpu=on",
		probeROM: func() (rom []byte) {
			for _, instruction := range []uint32{
				0x52b08000, // mov  w0, #0x84000000
				0x72800100, // movk w0, #8, which is PSCI's SYSTEM_OFF
				0xd4000002, // hvc  #0
			} {
				rom = binary.LittleEndian.AppendUint32(rom, instruction)
			}
			return rom
		},
	},
}

func (b board) cpu(accel string) string {
	if accel == "tcg" {
		return b.emulatedCPU
	}
	return b.kvmCPU
}

// probeArgv returns the arguments of a VM that runs the probeROM in the file rom.
func (b board) probeArgv(accel, rom string) []string {
	return append([]string{"-nodefaults", "-no-user-config", "-no-reboot", "-display", "none",
		"-machine", b.machine + b.options, "-accel", accel, "-cpu", b.cpu(accel), "-m", "16M", "-bios", rom}, b.probeArgs...)
}

// HostCore names the model of an arm64 host's first core, which QEMU does not tell. It is "" on other hosts.
func HostCore() string {
	id, _ := os.ReadFile("/sys/devices/system/cpu/cpu0/regs/identification/midr_el1") // only arm64 has the file
	return strings.TrimSpace(string(id))
}
