// Package vmspec defines a VM: what the caller of a vmhost.Manager wants, what the VM's keeper and shim get, and the
// status that they report. A Spec and a Status are stored as JSON, and outlive an upgrade of formd, so their keys never change.
package vmspec

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/internal/fence"
)

// Confidential makes a VM a confidential guest, which boots from measured files and takes no orders from its host.
// Such a VM has no template, bridge, console or Next. It never moves live, and restarts to get larger disks. Of
// VM.Guest it receives only Mesh, and of VM.Secrets nothing.
//
// A key keeper is a confidential VM without Lowers, disks and network card.
type Confidential struct {
	// Simulated launches an ordinary VM with the same firmware. Its host can read all of it.
	Simulated bool `json:"simulated,omitempty"`
	// CBit and ReducedBits describe this host's processor; see package hardware.
	CBit        int `json:"cbit,omitempty"`
	ReducedBits int `json:"reduced_bits,omitempty"`
	// Firmware is a path on this host. VM.Initrd is the whole initramfs.
	Firmware string        `json:"firmware"`
	Boot     attest.Boot   `json:"boot"`
	Start    custody.Start `json:"start"`
}

// IsKeyKeeper reports whether the VM is a key keeper; see Confidential.
func (v *VM) IsKeyKeeper() bool {
	return v.Confidential != nil && v.Confidential.Start.Launch.IsKeeper()
}

// VM is the desired state of one virtual machine. Sync of an unchanged VM does nothing.
type VM struct {
	// ID names the VM and its run directory, and is unique on this host: "<instance>-<slot>". It
	// has 1 to 128 characters of [A-Za-z0-9._-], does not start with a dot, and does not end in ".next".
	ID string `json:"id"`
	// Incarnation names the VM's disk. When it changes, the old disk is set aside. The VM then gets
	// the set-aside disk with the new name, or an empty disk.
	Incarnation string `json:"incarnation"`
	// OwnerKey identifies the VM's owner. It is stored with the disk; see Manager.Discard.
	OwnerKey string `json:"owner_key,omitempty"`
	// Pack is the CID of the pack that Lowers belong to; "": unknown. It is stored with the disk,
	// which works only with that pack's files.
	Pack string `json:"pack,omitempty"`
	// Run false stops the VM and keeps its disk.
	Run bool `json:"run"`
	// StopTimeout is how long the guest may take to shut down; its programs get Guest.StopTimeout,
	// or else half of it. Zero means Config.StopTimeout. A change applies from the next start.
	StopTimeout time.Duration `json:"stop_timeout,omitempty"`
	// Restart triggers a restart when it changes. The VM keeps its disk, and starts with the
	// current values of the other fields: other layers, more memory, a larger disk.
	Restart uint64 `json:"restart"`
	// Settings is like Restart, but does not change with the pack or the disk sizes. While it is
	// unchanged, the disks of a ready VM grow without a restart. 0: unknown.
	Settings uint64 `json:"settings,omitempty"`

	// Kernel is a bzImage. Initrd is the base's cpio archive of kernel modules, with their load
	// list (guestwire.ModuleList). Both are paths on this host, and are only read.
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
	// KernelVersion is only reported.
	KernelVersion string `json:"kernel_version,omitempty"`
	// Lowers are 1 to guestwire.MaxLowers squashfs images, topmost first, the root file system last.
	Lowers []string `json:"lowers"`
	// Toolbox is the number of trailing Lowers that are not part of the root. They are the base
	// from which the guest of a container image borrows kernel modules and tools.
	Toolbox int `json:"toolbox,omitempty"`

	// VCPU is 1 to 128. MemoryBytes is 128 MiB to 256000 MiB, in whole MiB. DiskBytes is the size
	// of the guest's writable disk, a sparse file: at least 64 MiB, and a multiple of 4 KiB. An
	// existing disk grows to that size at the next Restart, and never shrinks.
	VCPU        int    `json:"vcpu"`
	MemoryBytes uint64 `json:"memory_bytes"`
	DiskBytes   uint64 `json:"disk_bytes"`
	// BorrowedBytes is the part of MemoryBytes that the guest may use only while its host can spare it.
	BorrowedBytes uint64 `json:"borrowed_bytes,omitempty"`
	// VolumeBytes is the size of the disk for Guest's volumes, with the rules of DiskBytes; 0: no
	// volumes. That disk belongs to the VM's ID, regardless of Incarnation.
	VolumeBytes uint64 `json:"volume_bytes,omitempty"`

	// Restore is the ID of a restore that the volumes must have; "": none. Once its data has arrived
	// (see Manager.ReceiveRestore), the VM restarts with that data. Until then, a VM whose volumes
	// have no data does not start.
	Restore string `json:"restore,omitempty"`
	// PrecedesRestore says that this definition may be of an earlier release than the one that Restore was
	// ordered with. A checkpoint (see Manager.BindCheckpoint) is then not restored yet.
	PrecedesRestore bool `json:"precedes_restore,omitempty"`
	// NeedsRestore says that any data on this host is outdated, so that the VM starts only with that of Restore.
	NeedsRestore bool `json:"needs_restore,omitempty"`
	// RestoreIsRequired says that the release of this definition runs only with the data of Restore.
	RestoreIsRequired bool `json:"restore_is_required,omitempty"`

	// Copied says that other nodes keep copies of the VM's disks. The VM starts only with a rule from
	// Config.Copies, unless it is a Next. A VM that runs restarts when this becomes true.
	Copied bool `json:"copied,omitempty"`

	// IsFallback says that the VM runs because a later release has failed. That release's disk is set aside with WhyUndone.
	IsFallback bool `json:"-"`

	// MayPowerOff keeps the VM off after its guest has shut down in order, until Incarnation or
	// Restart changes, or Run has been false. Other VMs start again.
	MayPowerOff bool `json:"may_power_off,omitempty"`

	// Fence limits the guest's network and lifetime. A change applies at once; a VM restarts only if its shim cannot do that.
	Fence fence.Fence `json:"fence,omitzero"`

	// Sleep says when QEMU ends, and the shim saves the guest's memory. A change applies like one of Fence.
	Sleep sleep.Rule `json:"sleep,omitzero"`

	// Leased makes the VM start paused, and run only as long as Manager.RunUntil allows.
	Leased bool `json:"fenced,omitempty"`

	// Next, if not nil, is a second VM with the same ID, an empty disk and no volumes. It runs beside this one, and gets
	// no connections. If a later Sync lists it in place of this one, it gets them, and keeps running while this one
	// stops. With the same Incarnation, that happens only if this VM ends without having written anything.
	Next *VM `json:"-"`

	Guest guestwire.Config `json:"guest"`

	// Confidential is nil for an ordinary VM.
	Confidential *Confidential `json:"confidential,omitempty"`

	// AwaitSecrets delays the guest's configuration until it has received its secrets.
	AwaitSecrets bool `json:"await_secrets,omitempty"`
	// Secrets appear in guestwire.SecretsDir before the entrypoint starts, and are updated when they
	// change. Manager and shim keep them in memory only. nil means unknown: a running guest keeps
	// the secrets that it has.
	Secrets []guestwire.Secret `json:"-"`
	// MissingSecrets names the secrets that the app needs beyond Secrets. See UnusedVolumes.Secrets.
	MissingSecrets []string `json:"missing_secrets,omitempty"`
}

// Bounds of a VM.
const (
	MaxVCPU   = 128
	MinMemory = 128 << 20
	MaxMemory = 256000 << 20
	MinDisk   = 64 << 20
)

// Validate checks the bounds stated at VM's fields.
func (v *VM) Validate() error {
	if err := v.validateConfidential(); err != nil {
		return err
	}
	switch {
	case !disks.IDPattern.MatchString(v.ID):
		return fmt.Errorf("VM ID %q: want 1 to 128 of [A-Za-z0-9._-], not starting with a dot", v.ID)
	case strings.HasSuffix(v.ID, disks.NextSuffix):
		return fmt.Errorf("VM ID %q: the ending %s is reserved", v.ID, disks.NextSuffix)
	case v.VCPU < 1 || v.VCPU > MaxVCPU:
		return fmt.Errorf("%d vCPUs: want 1 to %d", v.VCPU, MaxVCPU)
	case v.MemoryBytes < MinMemory || v.MemoryBytes > MaxMemory || v.MemoryBytes%(1<<20) != 0:
		return fmt.Errorf("%d bytes of memory: want whole MiB from 128 MiB to 256000 MiB", v.MemoryBytes)
	case v.BorrowedBytes >= v.MemoryBytes:
		return fmt.Errorf("%d bytes of borrowed memory: want less than its %d bytes", v.BorrowedBytes, v.MemoryBytes)
	case v.Sleep.IsOn() && (v.Leased || v.Confidential != nil):
		return errors.New("a confidential VM, or one with a lease, cannot sleep")
	case v.Kernel == "" || v.Initrd == "":
		return errors.New("no kernel or no modules archive")
	case v.IsKeyKeeper():
		return nil
	case v.DiskBytes < MinDisk || v.DiskBytes%4096 != 0 || v.DiskBytes > 1<<47:
		return fmt.Errorf("%d bytes of disk: want a multiple of 4096, at least 64 MiB", v.DiskBytes)
	case v.VolumeBytes%4096 != 0 || v.VolumeBytes > 1<<47 || v.VolumeBytes > 0 && v.VolumeBytes < MinDisk:
		return fmt.Errorf("%d bytes of volumes: want a multiple of 4096, at least 64 MiB", v.VolumeBytes)
	case (v.VolumeBytes > 0) != (len(v.Guest.Volumes) > 0):
		return fmt.Errorf("%d bytes for %d volumes", v.VolumeBytes, len(v.Guest.Volumes))
	case len(v.Lowers) < 1 || len(v.Lowers) > guestwire.MaxLowers:
		return fmt.Errorf("%d layers: want 1 to %d", len(v.Lowers), guestwire.MaxLowers)
	case v.Toolbox < 0 || v.Toolbox > len(v.Lowers) || (v.Toolbox > 0) != (v.Guest.Image != ""):
		return fmt.Errorf("%d of %d layers as a toolbox: a container image needs one, and other packs have none", v.Toolbox, len(v.Lowers))
	case v.Guest.Init != "" && v.Guest.Init != guestwire.InitAgent && v.Guest.Init != guestwire.InitSystemd:
		return fmt.Errorf("INIT %s is not supported on this host; use INIT systemd or agent", v.Guest.Init)
	case v.Next == nil:
		return nil
	case v.Next.ID != v.ID || v.Next.Incarnation == v.Incarnation && v.Next.Restart == v.Restart || v.Next.VolumeBytes > 0 || v.Next.Leased || v.Next.Next != nil:
		return errors.New("the next VM needs the same ID and another start, and can have no volumes and no lease")
	}
	return v.Next.Validate()
}

func (v *VM) validateConfidential() error {
	switch c := v.Confidential; {
	case c == nil:
		return nil
	case c.Firmware == "" || c.Boot.CPUs != v.VCPU:
		return errors.New("a confidential VM needs firmware, and the number of processors that it is measured with")
	case v.Next != nil:
		return errors.New("a confidential VM cannot start beside another")
	case v.IsKeyKeeper() && (v.DiskBytes+v.VolumeBytes > 0 || len(v.Lowers) > 0 || v.Copied):
		return errors.New("a key keeper has no disks")
	}
	return nil
}
