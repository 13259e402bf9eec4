package launch

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/containers/podman/v5/pkg/machine/qemu/command"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// descriptors are the file descriptors that QEMU inherits. QEMU opens none of a VM's files by path.
// It therefore needs no folder permissions, others cannot connect to its sockets, and no path
// length limit applies.
type descriptors struct {
	qmp, console, agent, nic int
	kernel, initrd, disk     int
	lowers                   []int // as VM.Lowers
	volumes                  int   // the disk with the volumes; 0: none
	byNBD                    bool  // disk and volumes are sockets of an NBD server, not files
	bridge                   int   // the tap device on the operator's bridge; 0: none
	bridgeMAC                string
	firmware, hashes, trees  int // of a confidential VM; 0: none
	// ram is the file that backs the guest's memory; 0: anonymous memory. If template is true, QEMU
	// writes to that file to create a template.
	ram      int
	template bool
}

// Sandbox is QEMU's seccomp filter. elevateprivileges=deny rules out -runas, so we drop credentials
// before QEMU starts.
const Sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// machineOptions have page merging turned off. The host would otherwise merge equal pages of different
// guests, and one guest could find out another's data by timing its writes.
const machineOptions = ",graphics=off,dump-guest-core=off,mem-merge=off"

// memorySize gives an emulated guest a few KiB less than its VM has. QEMU before 9.0 loses writes of such a
// guest during a live move if the size is a multiple of 256 KiB. It then clears its bitmap of changed
// pages by a shortcut, which leaves those pages writable in the emulator's TLB.
func memorySize(spec vmspec.Spec) string {
	vm := spec.VM
	if spec.Accel == "tcg" && vm.Confidential == nil {
		return fmt.Sprintf("%dK", int64(vm.MemoryBytes>>10)-boardOf(spec.QEMU).memoryStep)
	}
	return fmt.Sprintf("%dM", vm.MemoryBytes>>20)
}

// qemuArgv returns QEMU's command line. It is a pure function.
func qemuArgv(spec vmspec.Spec, fd descriptors) []string {
	qemu, accel, vm := spec.QEMU, spec.Accel, spec.VM
	board := boardOf(qemu)
	cpu, acceleration := board.cpu(accel), "kvm"
	if accel == "tcg" {
		acceleration = "tcg,thread=multi,tb-size=" + strconv.Itoa(cgroup.TranslationBuffer>>20)
	}
	machine, kernelLine := board.machine+board.options+machineOptions, board.kernelArgs+board.accelKernelArgs[accel]
	if fd.ram != 0 {
		machine += ",memory-backend=ram"
		kernelLine += " " + guestwire.TemplateVariable + "=1"
	} else if vm.Guest.Init == guestwire.InitSystemd { // process 1 hands over
		kernelLine += " " + guestwire.InitVariable + "=" + guestwire.InitSystemd
	}
	arrival := spec.Arrival
	if arrival != nil {
		machine = arrival.Machine.Type + strings.TrimPrefix(machine, board.machine)
		if arrival.Machine.NamedRAM {
			machine += ",memory-backend=ram"
		}
	}
	// Linux refuses a single mapping that exceeds the host's memory, unless it is marked as not reserved.
	borrows := vm.BorrowedBytes > 0 && !strings.Contains(machine, "memory-backend")
	if borrows {
		machine += ",memory-backend=" + board.ram
	}
	if accel == "tcg" && spec.CounterKHz != 0 && board.hasTSC {
		kernelLine += fmt.Sprintf(" tsc_early_khz=%d", spec.CounterKHz)
	}
	if accel == "tcg" && spec.FixedAddresses {
		kernelLine += " norandmaps"
	}
	if c := vm.Confidential; c != nil {
		kernelLine = c.Boot.CommandLine
		if !c.Simulated {
			cpu, machine = attest.CPUModel, machine+",confidential-guest-support=cc,memory-backend=ram"
		}
	}
	memory := memorySize(spec)
	name := "guest=" + vm.ID
	if fd.template {
		name += ",process=" + templateProcess
	}
	// Podman's builder only begins the command line. Its methods for the monitor, the network, the console and the
	// disk name paths, which QEMU's user cannot open. Its SetMemory takes whole MiB; see memorySize.
	q := command.NewQemuBuilder(qemu, []string{
		"-name", name,
		"-nodefaults", "-no-user-config", "-no-reboot",
		"-machine", machine,
		"-accel", acceleration,
		"-cpu", cpu,
		"-m", memory,
		"-rtc", "base=utc",
		"-sandbox", Sandbox,
		"-kernel", fmt.Sprintf("/proc/self/fd/%d", fd.kernel),
		"-initrd", fmt.Sprintf("/proc/self/fd/%d", fd.initrd),
		"-append", kernelLine,
	})
	q.SetCPUs(uint64(vm.VCPU))
	q.SetDisplay("none")
	args := q.Build()
	if vm.Leased || arrival != nil || fd.ram != 0 && !fd.template {
		args = append(args, "-S") // start paused; the shim resumes it
	}
	add := func(option string, parts ...string) { args = append(args, option, strings.Join(parts, ",")) }
	if fd.ram != 0 {
		share := "off"
		if fd.template {
			share = "on"
		} else {
			add("-incoming", "defer")
		}
		add("-object", "memory-backend-file", "id=ram", "size="+memory, fmt.Sprintf("mem-path=/proc/self/fd/%d", fd.ram), "share="+share, "merge=off")
	}
	if borrows {
		add("-object", "memory-backend-ram", "id="+board.ram, "size="+memory, "merge=off", "reserve=off")
	}
	if arrival != nil {
		add("-incoming", "defer")
		if arrival.Machine.NamedRAM {
			add("-object", "memory-backend-ram", "id=ram", "size="+memory, "merge=off")
		}
	}

	add("-chardev", "socket", "id=qmp", fmt.Sprintf("fd=%d", fd.qmp))
	add("-qmp", "chardev:qmp")
	if vm.Confidential == nil {
		add("-chardev", "socket", "id=console", fmt.Sprintf("fd=%d", fd.console))
		add("-serial", "chardev:console")
	}
	add("-device", "virtio-serial-pci", "max_ports=2")
	add("-chardev", "socket", "id=agent", fmt.Sprintf("fd=%d", fd.agent))
	add("-device", "virtserialport", "chardev=agent", "name="+guestwire.PortName)
	if vm.Confidential == nil {
		add("-device", "virtio-rng-pci")
	}
	if spec.HasBalloon(fd.ram != 0) {
		add("-device", "virtio-balloon-pci", "free-page-reporting=on", "addr=0xe") // the disks keep their slots
	}
	if !vm.IsKeyKeeper() {
		add("-netdev", "socket", "id=nic", fmt.Sprintf("fd=%d", fd.nic))
		add("-device", "virtio-net-pci", "netdev=nic", "mac="+guestnet.GuestMAC, "romfile=")
	}
	if fd.bridge != 0 { // must come second: the guest finds its first NIC by order
		add("-netdev", "tap", "id=bridge", fmt.Sprintf("fd=%d", fd.bridge))
		add("-device", "virtio-net-pci", "netdev=bridge", "mac="+fd.bridgeMAC, "romfile=", "addr=0xf") // the disks keep their slots
	}
	for i, f := range fd.lowers {
		serial := guestwire.LayerSerialOf
		if i >= len(vm.Lowers)-vm.Toolbox {
			serial = guestwire.ToolboxSerialOf
		}
		args = append(args, driveArgs(serial(i, filepath.Base(vm.Lowers[i])), f, i+1, true, false, layerAddress(i))...)
	}
	thread := ",iothread=disks"
	if fd.byNBD && spec.NBDInMainThread {
		thread = ""
	}
	if fd.disk != 0 {
		// The writable disks get a thread of their own, so they do not queue behind the network.
		// It does not poll: that would spend the CPU time of other guests.
		add("-object", "iothread", "id=disks", "poll-max-ns=0")
		args = append(args, driveArgs(guestwire.DiskSerial, fd.disk, len(fd.lowers)+1, false, fd.byNBD, thread)...)
	}
	if fd.volumes != 0 {
		args = append(args, driveArgs(guestwire.VolumesSerial, fd.volumes, len(fd.lowers)+2, false, fd.byNBD, thread)...)
	}
	if fd.template && len(fd.lowers) > 0 {
		args = append(args, placeholderDiskArgs(guestwire.DiskSerial)...)
		if vm.VolumeBytes > 0 {
			args = append(args, placeholderDiskArgs(guestwire.VolumesSerial)...)
		}
	}
	if vm.Confidential != nil {
		args = append(args, confidentialArgv(spec, fd)...)
		useBounceBuffers(args)
	}
	return args
}

// placeholderDiskArgs adds an empty disk to a pack's template, in the slot of a writable disk.
func placeholderDiskArgs(serial string) []string {
	return []string{"-blockdev", "driver=null-co,read-zeroes=on,node-name=" + serial, "-device", "virtio-blk-pci,drive=" + serial + ",serial=" + serial}
}

// layerAddress packs eight layers into a PCI slot: the bus has 32 slots, and a
// pack may have more layers than that.
func layerAddress(i int) string {
	const firstSlot = 0x10
	return fmt.Sprintf(",multifunction=on,addr=%#x.%d", firstSlot+i/8, i%8)
}

func driveArgs(serial string, fd, set int, readonly, byNBD bool, more string) []string {
	// Pause the VM when the host's disk is full (see keepRunning). If the guest saw the error, it
	// would lose the write.
	options, onError := "discard=unmap", ",werror=enospc,rerror=report"
	if readonly {
		options, onError = "read-only=on", ""
	}
	args, file := []string{"-add-fd", fmt.Sprintf("fd=%d,set=%d", fd, set)}, fmt.Sprintf("file.driver=file,file.filename=/dev/fdset/%d", set)
	if byNBD { // a node of its own, because QEMU 7.2 aborts if growServedDisk replaces an implicit one
		node := FirstNBDNode(serial)
		args, file = []string{"-blockdev", fmt.Sprintf("driver=nbd,node-name=%s,%s,server.type=fd,server.str=%d", node, options, fd)}, "file="+node
	}
	return append(args,
		"-blockdev", fmt.Sprintf("driver=raw,node-name=%s,%s,%s", serial, options, file),
		"-device", fmt.Sprintf("virtio-blk-pci,drive=%s,serial=%s%s%s", serial, serial, onError, more),
	)
}

// FirstNBDNode is the name of the block node through which QEMU uses a served disk at its start.
func FirstNBDNode(serial string) string { return "nbd-" + serial }
