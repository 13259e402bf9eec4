// Package vmhost runs virtual machines and keeps them in their desired state.
//
// Manager.Sync receives the complete set of desired VMs. In the background the Manager prepares
// disks and the initramfs, starts one keeper process per VM, watches it, restarts VMs that die, and stops VMs that are
// no longer desired. Package vmspec defines a VM and its status. The keeper (package keeper) starts the VM's shim
// (internal/shim) and its QEMU. The shim serves the VM on a unix socket in its run directory (internal/shimwire and
// internal/rundir). VMs outlive an upgrade, so that protocol and those files must stay compatible.
// The Manager restarts a VM once if its shim is from before version bac285a6.
//
// Guarantees:
//   - Sync is idempotent. Two VMs with different IDs never share a disk.
//   - VMs outlive the Manager: a new Manager finds them by their run directories and adopts them
//     without a reboot. A run directory whose shim is gone is cleaned before it is used again.
//   - When a keeper or a shim dies, the VM's other processes die too.
//   - Only the shim reads from a VM's QEMU. It runs as the VM's user, in the VM's cgroup, and can open
//     no file (see package confine). The run directory and all files belong to the Manager's user.
//   - QEMU gets exactly VCPU and MemoryBytes, or 8 KiB less if it emulates. The guest's block device
//     has DiskBytes, unless its disk is already larger.
//   - A disk with data is deleted only if Discard selects it, a week after it was set aside (see
//     Aside), or when the host runs out of space. A crash of the Manager never loses one.
//   - A stop asks the guest's agent, then presses the ACPI power button (amd64 only), then sends SIGINT, then
//     SIGKILL, each after a timeout. A shim that gets SIGTERM, for example when the host shuts
//     down, stops its VM in the same way.
//   - A VM that is Copied writes only through a log that standbys follow, and starts only with a rule
//     from Config.Copies. A standby never causes an I/O error in its guest, which waits instead. No VM
//     starts on a standby's copy without such a rule, or empty because a copied file was lost.
//   - A deleted VM leaves no process, socket or cgroup, and no folder except a set-aside disk.
//
// Non-guarantees:
//   - Cgroups are best effort. Without a writable hierarchy with the memory, cpu and pids
//     controllers, the VM runs without those limits, and the shim logs a warning.
//   - Standbys do not get set-aside disks.
//   - VMs of the fake driver end with the process.
//   - A guest is never trusted, but only QEMU's sandbox and its unprivileged user contain a
//     hypervisor escape.
package vmhost
