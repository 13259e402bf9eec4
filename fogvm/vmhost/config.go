package vmhost

import (
	"errors"

	"log/slog"
	"net/netip"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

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
	MostVolumeBytes func(id string, has vmspec.Size) uint64
	// OfferedMemory, if set, returns the bytes for all guests. While those that are awake have more, idle ones sleep early.
	OfferedMemory func() uint64
	// Driver is DriverQEMU (also when empty) or DriverFake.
	Driver string
	// ShimCommand is the argv prefix that starts a shim; the run directory is
	// appended. Required by DriverQEMU, e.g. {"/usr/bin/formd", "vm"}.
	ShimCommand []string
	// GuestBinary is the path of the static form-guest. Required by DriverQEMU.
	GuestBinary string
	// QEMU is the emulator's path or name; empty means qemu-system-x86_64, or on arm64 qemu-system-aarch64.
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
	// PublicAddresses count as the host's own, although no interface has them.
	PublicAddresses []netip.Addr
	// IsOperator tells by VM.OwnerKey whose guests may look up the names of the host's private networks. nil means all.
	IsOperator func(owner string) bool
	// Bridge, if not nil, gives guests a second NIC. New returns a *BridgeError if it is unusable.
	Bridge *Bridge
	// Strangers, if not nil, limits the guests of some owners, also those that run already. The fake
	// driver ignores it.
	Strangers *StrangerRules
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
	ErrNotRunning = shimwire.ErrNotRunning
	// ErrPortClosed means that the guest refused the connection.
	ErrPortClosed = shimwire.ErrPortClosed
)
