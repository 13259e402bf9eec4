package fogvm

import (
	"errors"

	"log/slog"
	"net/netip"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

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
	// Config.Copies, and never beside another: Next is ignored. A VM that runs restarts when this becomes true.
	Copied bool `json:"copied,omitempty"`

	// IsFallback says that the VM runs because a later release has failed. That release's disk is set aside with WhyUndone.
	IsFallback bool `json:"-"`

	// MayPowerOff keeps the VM off after its guest has shut down in order, until Incarnation or
	// Restart changes, or Run has been false. Other VMs start again.
	MayPowerOff bool `json:"may_power_off,omitempty"`

	// Fenced makes the VM start paused, and run only as long as Manager.RunUntil allows.
	Fenced bool `json:"fenced,omitempty"`

	// Next, if not nil, is a second VM with the same ID, another Incarnation and no volumes. It runs
	// beside this one, and gets no connections. If a later Sync lists it in place of this one, it
	// gets them at once, and keeps running while this one stops.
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

// Phase is the stage of a VM's life on this host.
type Phase string

// Phases of a VM.
const (
	Launching Phase = "launching" // being prepared or booting; not ready yet
	Running   Phase = "running"   // up; see Ready for whether it serves
	Unhealthy Phase = "unhealthy" // up but failing; see Reason
	Stopping  Phase = "stopping"
	Stopped   Phase = "stopped" // Run is false; the disk is kept
	Failed    Phase = "failed"  // see Reason; retried with back-off, unless the entrypoint's restart policy gave up
)

// Status is the observed state of a VM.
type Status struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Restart is the VM.Restart this run was started for.
	Restart uint64 `json:"restart"`
	Phase   Phase  `json:"phase"`
	Ready   bool   `json:"ready"`
	// Reason is a text for users: "entrypoint exited with code 2: …".
	Reason string `json:"reason,omitempty"`
	// Why is the code of Reason. The Manager derives it if an older shim gives none.
	Why codes.Why `json:"why,omitzero"`
	// Accel is "kvm", "tcg" or "fake"; empty before the first launch.
	Accel string `json:"accel,omitempty"`
	// Template is the kind of template that this run started from; empty: it booted.
	Template Template `json:"template,omitempty"`
	// PID is QEMU's and ShimPID the shim's process; 0 when not running.
	PID     int `json:"pid,omitempty"`
	ShimPID int `json:"shim_pid,omitempty"`
	// Restarts counts the entrypoint's restarts since boot, Launches the starts
	// of this VM by this Manager.
	Restarts int `json:"restarts,omitempty"`
	Launches int `json:"launches,omitempty"`

	StartedAt time.Time `json:"started_at,omitzero"`
	// AgentAt is when the guest's agent first answered in this run.
	AgentAt time.Time `json:"agent_at,omitzero"`
	ReadyAt time.Time `json:"ready_at,omitzero"`

	// KilledAfter is set if this run's programs did not stop in time: it is the time that they had.
	KilledAfter time.Duration `json:"killed_after,omitempty"`

	// If Fenced is true, the VM runs only until HeldUntil, a time since the host's boot (package
	// boottime). HeldUntil is 0 without a lease.
	Fenced    bool          `json:"fenced,omitempty"`
	HeldUntil time.Duration `json:"held_until,omitempty"`

	SSHHostKey string `json:"ssh_host_key,omitempty"`
	MeshKey    string `json:"mesh_key,omitempty"`
	// MeshKeyProof is guestwire.Status.MeshKeyProof.
	MeshKeyProof string `json:"mesh_key_proof,omitempty"`
	// MeshFollows is true if the guest follows its peers when they move.
	MeshFollows bool `json:"mesh_follows,omitempty"`
	// MeshProblem explains why the guest is not on the mesh, or rejects data from its host.
	MeshProblem string `json:"mesh_problem,omitempty"`
	// CanChangeShims is true if the guest's agent accepts another shim, as a live move requires.
	CanChangeShims bool `json:"can_change_shims,omitempty"`

	// BridgeAddress is the guest's address on the operator's bridge, such as 192.168.1.20/24.
	// BridgeProblem explains why it has none. Both are empty without a bridge and during the boot.
	BridgeAddress string `json:"bridge_address,omitempty"`
	BridgeProblem string `json:"bridge_problem,omitempty"`

	// Size is from the last start, and stays while the VM is stopped. Zero: none, or unknown.
	Size Size `json:"size,omitzero"`
	// HasData is true once a guest has run long enough to leave data on the disk.
	HasData bool `json:"has_data,omitempty"`
	// Pack is the VM.Pack that its disk was last started with.
	Pack string `json:"pack,omitempty"`
	// Settings is the VM.Settings that it was last started with.
	Settings uint64 `json:"settings,omitempty"`
	// Disk and Volumes are the disk usage that the guest reports. Zero: unknown.
	Disk    guestwire.DiskUse `json:"disk,omitzero"`
	Volumes guestwire.DiskUse `json:"volumes,omitzero"`
	// HasVolumes is like HasData, for the volumes on this host.
	HasVolumes bool `json:"has_volumes,omitempty"`
	// KeptVolumeBytes is the size of those volumes, also if the VM's pack does not use them.
	KeptVolumeBytes uint64 `json:"kept_volume_bytes,omitempty"`
	// Restored is the last VM.Restore whose data was put into those volumes.
	Restored string `json:"restored,omitempty"`

	// Next is the state of the VM that runs beside this one, or nil; see VM.Next. Serves is true for
	// that VM once it gets the connections.
	Next   *Status `json:"-"`
	Serves bool    `json:"-"`
	// StartedBeside is true if this run began as a VM.Next.
	StartedBeside bool `json:"started_beside,omitempty"`
	// OwnerKey and Hostname are from the VM's last definition, also while it shuts down to be deleted.
	OwnerKey string `json:"-"`
	Hostname string `json:"-"`
}

func (s *Status) setReason(code codes.Code, text string) {
	s.Why, s.Reason = codes.Why{Code: code}, text
}

// Size is the resources that a VM uses on its host.
type Size struct {
	VCPU        int    `json:"vcpu"`
	MemoryBytes uint64 `json:"memory_bytes"`
	DiskBytes   uint64 `json:"disk_bytes"`
	VolumeBytes uint64 `json:"volume_bytes,omitempty"`
}

// LogOptions select what Logs returns.
type LogOptions struct {
	// Console asks for the serial console instead of the entrypoint's output.
	Console bool
	// Tail is the number of last lines; 0 means everything kept, negative means none (only useful
	// with Follow).
	Tail int
	// Follow keeps the reader open for new output until the context ends.
	Follow bool
	// Since omits earlier lines.
	Since time.Time
	// Pack limits the existing lines to those of the latest start of this VM.Pack.
	Pack string
}

// Driver names for Config.Driver.
const (
	DriverQEMU = "qemu"
	DriverFake = "fake"
)

// Config configures a Manager.
type Config struct {
	// Dir contains one run directory per VM, and the initramfs cache. It is created with mode 0700.
	// Its path may be long: no socket path limit applies.
	Dir string
	// Accel is "auto" (also when empty), "kvm" or "tcg".
	Accel string
	// Templates selects the VMs that start from templates: "on" for all, "off" for none, and "auto"
	// (also when empty) for emulated VMs.
	Templates string
	// MostVolumeBytes, if set, returns the size to which a restore may enlarge the volumes of a VM that has the
	// given size. Volumes never shrink, so those in a backup can be larger than its pack asks for.
	MostVolumeBytes func(id string, has Size) uint64
	// Driver is DriverQEMU (also when empty) or DriverFake.
	Driver string
	// ShimCommand is the argv prefix that starts a shim; the run directory is
	// appended. Required by DriverQEMU, e.g. {"/usr/bin/formd", "vm"}.
	ShimCommand []string
	// GuestBinary is the path of the static form-guest. Required by DriverQEMU.
	GuestBinary string
	// QEMU is the emulator's path or name; empty means qemu-system-x86_64.
	QEMU string
	// User is the numeric "uid" or "uid:gid" QEMU runs as when this process is
	// root; empty means one unprivileged number per VM. Ignored without root.
	User string
	// Fake scripts the fake driver; nil means instantly ready VMs.
	Fake *Fake
	// Backoff is the first delay before a VM that died is relaunched; it doubles
	// up to 64 times this. 0 means 1 s.
	Backoff time.Duration
	// StopTimeout is how long a guest may take to shut down before it is killed; 0 means 20 s.
	StopTimeout time.Duration
	// Egress lists the networks that guests may reach in addition to the public internet. By
	// default they cannot reach private, shared or link-local networks, the host, or the host's
	// LANs. They can never reach loopback. A running VM keeps the list that it was launched with.
	Egress []netip.Prefix
	// Bridge, if not nil, gives guests a second NIC. New returns a *BridgeError if it is unusable.
	Bridge *Bridge
	// Strangers, if not nil, limits the guests of some owners, also those that run already. The fake
	// driver ignores it.
	Strangers *StrangerPolicy
	// CheckpointEvery is the interval of automatic checkpoints of a VM's volumes. 0 disables them,
	// including those before a release.
	CheckpointEvery time.Duration
	// Copies decides who may use copied disks; see also Manager.SetCopies. Without it, a VM that is
	// Copied fails.
	Copies Copies
	// Told, if not nil, is called for each Event. It must not block.
	OnEvent func(Event)
	Logger  *slog.Logger
}

// Errors of Dial, Exec and Logs.
var (
	// ErrNotFound means that this host has no VM with the given ID.
	ErrNotFound = errors.New("no such VM on this host")
	// ErrNotRunning means that the VM exists but is not up.
	ErrNotRunning = errors.New("VM is not running")
)
