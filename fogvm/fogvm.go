package fogvm

import (
	"errors"

	"log/slog"
	"net/netip"
	"time"

	"github.com/formthefog/formation/fogvm/guest"
)

// VM is one wanted virtual machine. It is plain data: two equal VMs are the
// same wish, and Sync of an unchanged VM does nothing.
type VM struct {
	// ID names the machine and its run directory, unique on this host:
	// "<instance>-<slot>". 1 to 128 characters of [A-Za-z0-9._-], not starting
	// with a dot.
	ID string `json:"id"`
	// Incarnation names the VM's disk. When it changes the disk is set aside, and the
	// VM has the one of the new name: from among those set aside, or an empty one.
	Incarnation string `json:"incarnation"`
	// OwnerKey is whose VM it is. It is kept with the disk; see Manager.Discard.
	OwnerKey string `json:"owner_key,omitempty"`
	// Pack is the CID of the pack whose files Lowers are. It is kept with the disk, which
	// fits no other pack's files; "": not known.
	Pack string `json:"pack,omitempty"`
	// Run false stops the VM and keeps its disk.
	Run bool `json:"run"`
	// StopTimeout is how long the guest may take to shut down, half of it for its
	// programs to end; zero: Config.StopTimeout. It counts from the next start on.
	StopTimeout time.Duration `json:"stop_timeout,omitempty"`
	// Restart: when it changes the VM is stopped and started as it is wanted by then,
	// with its disk: other layers, more memory, a larger disk.
	Restart uint64 `json:"restart"`
	// Settings is as Restart, but stays the same for another pack and for other sizes of
	// disks. While it does, a ready VM gets larger disks without being stopped. 0: not known.
	Settings uint64 `json:"settings,omitempty"`

	// Kernel is a bzImage, Initrd the base's cpio of kernel modules with its
	// load list (guest.ModuleList). Both are paths on this host, only read.
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
	// Lowers are squashfs images, topmost first, the root filesystem last;
	// 1 to guest.MaxLowers.
	Lowers []string `json:"lowers"`
	// Toolbox is how many of the last Lowers are no part of the root. They are the base of a
	// container image, whose guest borrows kernel modules and tools from them.
	Toolbox int `json:"toolbox,omitempty"`

	// VCPU is 1 to 128. MemoryBytes is 128 MiB to 256000 MiB and a multiple of
	// 1 MiB. DiskBytes is the size of the guest's writable disk, a multiple of
	// 4 KiB, at least 64 MiB; the file on the host is sparse. A disk that is there
	// grows to it with the next Restart; one that is larger stays as it is.
	VCPU        int    `json:"vcpu"`
	MemoryBytes uint64 `json:"memory_bytes"`
	DiskBytes   uint64 `json:"disk_bytes"`
	// VolumeBytes is the size of the disk that has the volumes of Guest, as DiskBytes; 0:
	// there are none. It belongs to the VM's ID, whatever its Incarnation is.
	VolumeBytes uint64 `json:"volume_bytes,omitempty"`

	// Fenced: it runs only while Manager.RunUntil lets it, and starts paused.
	Fenced bool `json:"fenced,omitempty"`

	Guest guest.Config `json:"guest"`

	// AwaitSecrets: the guest is not configured before it was given its secrets.
	AwaitSecrets bool `json:"await_secrets,omitempty"`
	// Secrets are what the guest finds in guest.SecretsDir before its entrypoint
	// starts, by name, and whenever they change. They are held in memory only, here
	// and in the shim. nil: not known, and a guest that runs keeps those it has.
	Secrets []guest.Secret `json:"-"`
}

// Phase is where a VM is in its life on this host.
type Phase string

// Phases of a VM.
const (
	Launching Phase = "launching" // being prepared or booting; not ready yet
	Running   Phase = "running"   // up; Ready says whether it serves
	Unhealthy Phase = "unhealthy" // up but failing; Reason says how
	Stopping  Phase = "stopping"
	Stopped   Phase = "stopped" // Run is false; the disk is kept
	Failed    Phase = "failed"  // not up, or given up; Reason says why. Retried with back-off while wanted, unless the entrypoint's own restart policy gave up
)

// Status is what is known of a VM.
type Status struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Restart is the VM.Restart this run was started for.
	Restart uint64 `json:"restart"`
	Phase   Phase  `json:"phase"`
	Ready   bool   `json:"ready"`
	// Reason is for a user to read: "entrypoint exited with code 2: …".
	Reason string `json:"reason,omitempty"`
	// Accel is "kvm", "tcg" or "fake"; empty before the first launch.
	Accel string `json:"accel,omitempty"`
	// Template is what this run started from; empty: it booted.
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

	// Fenced: the VM runs only before HeldUntil, which is counted from boot
	// (package boottime) and 0 when nothing is held.
	Fenced    bool          `json:"fenced,omitempty"`
	HeldUntil time.Duration `json:"held_until,omitempty"`

	SSHHostKey string `json:"ssh_host_key,omitempty"`
	MeshKey    string `json:"mesh_key,omitempty"`
	// MeshProblem is why the guest is not on the mesh, or what of its host's word
	// it does not believe.
	MeshProblem string `json:"mesh_problem,omitempty"`

	// BridgeAddress is the guest's on the operator's bridge, as 192.168.1.20/24, and
	// BridgeProblem why it has none; neither: it is not on a bridge, or boots.
	BridgeAddress string `json:"bridge_address,omitempty"`
	BridgeProblem string `json:"bridge_problem,omitempty"`

	// Size is what the VM was last started with; its disk has it also while it is
	// stopped. Zero: nothing was started yet, or it is not known.
	Size Size `json:"size,omitzero"`
	// HasData: a guest has run on its disk for long enough to leave something there.
	HasData bool `json:"has_data,omitempty"`
	// Pack is the VM.Pack that its disk was last started with.
	Pack string `json:"pack,omitempty"`
	// Settings is the VM.Settings that it was last started with.
	Settings uint64 `json:"settings,omitempty"`
	// Disk is how full the guest says that its disk is, and Volumes that of its volumes.
	// Zero: not known.
	Disk    guest.DiskUse `json:"disk,omitzero"`
	Volumes guest.DiskUse `json:"volumes,omitzero"`
	// HasVolumes: a guest has left something in its volumes here, as HasData.
	HasVolumes bool `json:"has_volumes,omitempty"`
}

// Size is what a VM takes of its host.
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
	// Tail is the number of last lines; 0 means everything kept (at most
	// 2 × MaxLogBytes), negative means none (only useful with Follow).
	Tail int
	// Follow keeps the reader open for new output until the context ends.
	Follow bool
}

// Driver names for Config.Driver.
const (
	DriverQEMU = "qemu"
	DriverFake = "fake"
)

// Config of a Manager.
type Config struct {
	// Dir holds one run directory per VM and the initramfs cache. It is made
	// with mode 0711 and may be deep: no socket path limit applies.
	Dir string
	// Accel is "auto" (also when empty), "kvm" or "tcg".
	Accel string
	// Templates says whether VMs start from templates: "on", "off", or "auto" (also when
	// empty) for emulated VMs alone.
	Templates string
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
	// StopTimeout is how long a guest may take to shut down before it is
	// killed; 0 means 20 s.
	StopTimeout time.Duration
	// Egress are networks that guests reach beside the public internet. Without
	// them they reach no private, shared or link-local network, nothing of this
	// machine and nothing that is on a wire with it; loopback never. A VM keeps
	// what it was launched with.
	Egress []netip.Prefix
	// Bridge, if not nil, gives guests a second network card. New refuses one that they
	// cannot be on by a *BridgeError.
	Bridge *Bridge
	// CheckpointEvery is how often this host makes a checkpoint of a VM's volumes by itself.
	// 0: never, nor before a release.
	CheckpointEvery time.Duration
	// Told, if not nil, is told when a VM starts, ends or cannot be started. It must
	// not block.
	Told   func(Event)
	Logger *slog.Logger
}

// Errors of Dial, Exec and Logs.
var (
	// ErrNotFound: no VM of that ID is known here.
	ErrNotFound = errors.New("no such VM on this host")
	// ErrNotRunning: the VM is known and not up.
	ErrNotRunning = errors.New("VM is not running")
)
