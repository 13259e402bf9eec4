package vmspec

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
)

// Spec is a VM's definition: everything that its shim needs.
type Spec struct {
	VM          VM            `json:"vm"`
	QEMU        string        `json:"qemu"`
	Accel       string        `json:"accel"`
	MayEmulate  bool          `json:"may_emulate,omitempty"` // if KVM hangs the guest
	Initramfs   string        `json:"initramfs"`
	UID         uint32        `json:"uid,omitempty"` // of QEMU and the shim; 0: the keeper's own
	GID         uint32        `json:"gid,omitempty"`
	StopTimeout time.Duration `json:"stop_timeout"`
	// NBDInMainThread is for QEMU before 7.0, which leaves an NBD socket with its main thread, and aborts if another reads it.
	NBDInMainThread bool `json:"nbd_in_main_thread,omitempty"`
	// HostCore is launch.HostCore, which the shim may not read.
	HostCore string `json:"host_core,omitempty"`
	// CounterKHz is the TSC rate for an emulated guest (see package tsc); 0: unknown.
	CounterKHz uint64 `json:"counter_khz,omitempty"`
	// FixedAddresses is for tests: an emulated guest does not randomise its programs' addresses.
	FixedAddresses bool `json:"fixed_addresses,omitempty"`
	// Egress is Config.Egress.
	Egress []netip.Prefix `json:"egress,omitempty"`
	// PublicAddresses is Config.PublicAddresses.
	PublicAddresses []netip.Addr `json:"public_addresses,omitempty"`
	// Limits apply until the Manager sends others; nil: none.
	Limits *limits.Limits `json:"limits,omitempty"`
	// HidesLAN is guestnet.Config.HidesLAN.
	HidesLAN bool `json:"hides_lan,omitempty"`
	// Bridge is the guest's second network card; nil: it has none.
	Bridge *guestnet.Card `json:"bridge,omitempty"`
	// Beside is a random text if the VM started as a VM.Next, and else empty. The run directory of such
	// a VM is renamed while it runs, so the name of its cgroup derives from this text.
	Beside string `json:"beside,omitempty"`
	// Rule is the first rule of the log through which the VM gets its disks; nil: it uses the files.
	Rule *copyrules.Rule `json:"rule,omitempty"`
	// Arrival is set if the VM got its memory from another node.
	Arrival *Arrival `json:"arrival,omitempty"`
	// Trees is the file in the run directory with the dm-verity trees of a confidential VM's layers.
	Trees string `json:"trees,omitempty"`
	// EditsKernel is the result of the function editsKernel, for a simulated confidential VM.
	EditsKernel bool `json:"edits_kernel,omitempty"`
	// Template is true if the shim inherits a template; see keeperMemoryFD.
	Template   bool     `json:"template,omitempty"`
	TemplateID string   `json:"template_id,omitempty"`
	TemplateOf Template `json:"template_of,omitempty"`
}

// HasLog reports whether the shim serves the writable disks to QEMU.
func (s Spec) HasLog() bool { return s.Rule != nil || s.Arrival != nil || s.AwaitsLog() }

// AwaitsLog reports whether the VM begins the log of its disk only when it takes the place of another.
func (s Spec) AwaitsLog() bool { return s.Rule == nil && s.Beside != "" && s.VM.Copied }

// HasBalloon reports whether the guest can return its free memory. QEMU would try to free the memory of a VM from
// a template in the template's own file, which other VMs share.
func (s Spec) HasBalloon(withTemplate bool) bool {
	if s.Arrival != nil {
		return s.Arrival.Machine.Balloon
	}
	return !withTemplate && s.VM.Confidential == nil
}

// MakesTemplate reports whether the VM runs only to be saved as a template.
func (s Spec) MakesTemplate() bool { return s.VM.DiskBytes == 0 && s.VM.Confidential == nil }

// Arrival defines a VM that gets its memory from another node. Its shim starts in a folder of
// arrivalsDir. After a reboot of the guest, it is an ordinary VM.
type Arrival struct {
	Machine Machine `json:"machine"`
	RunDir  string  `json:"run_dir"`
	Name    string  `json:"name"` // of its first folder, and for its cgroup
}

// Machine is what must be equal at both ends of a live move, besides the VM's definition.
type Machine struct {
	Type       string       `json:"type"`                // QEMU's, with its version
	QEMU       string       `json:"qemu"`                // major and minor version
	NamedRAM   bool         `json:"named_ram,omitempty"` // the memory has an ID, as after a start from a template
	Balloon    bool         `json:"balloon,omitempty"`   // see Spec.HasBalloon
	Accel      string       `json:"accel"`
	Processor  string       `json:"processor"` // a hash of the model and features that the guest sees
	CounterKHz uint64       `json:"counter_khz,omitempty"`
	Disks      logged.Sizes `json:"disks"`
}

// CheckFits returns why a guest of m cannot go on in other.
func (m Machine) CheckFits(other Machine) error {
	const tolerance = 1000 // the guest's clock may be wrong by one part in so many
	switch low, high := min(m.CounterKHz, other.CounterKHz), max(m.CounterKHz, other.CounterKHz); {
	case m.QEMU != other.QEMU:
		return livemove.Impossible.Because("the two nodes have different versions of QEMU")
	case m.Processor != other.Processor:
		return livemove.Impossible.Because("the two nodes give their guests different processors")
	case high-low > high/tolerance:
		return livemove.Impossible.Because("the processors of the two nodes count time at different rates")
	}
	return nil
}

// StopTimes divides the VM's StopTimeout. The entrypoint is killed after grace, and the guest must
// have powered off after shutdown. The rest is for the shim's later steps.
func (s Spec) StopTimes() (grace, shutdown time.Duration) {
	shutdown = s.StopTimeout - min(s.StopTimeout/4, 30*time.Second)
	if own := time.Duration(s.VM.Guest.StopTimeout) * time.Second; own > 0 && own < shutdown {
		return own, shutdown
	}
	return max(time.Second, s.StopTimeout/2), shutdown
}

// Template is the kind of template that a VM started from. It is empty for a VM that booted.
type Template string

// The two kinds of templates.
const (
	BaseTemplate Template = "base" // the kernel and the agent have started
	PackTemplate Template = "pack" // the pack's layers are mounted too, and its files read
)

// CacheKey names what is derived from files and values. It knows a file by its path, size and time.
func CacheKey(files []string, values ...any) (string, error) {
	for _, path := range files {
		info, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		values = append(values, path, info.Size(), info.ModTime().UnixNano())
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%#v", values))
	return hex.EncodeToString(sum[:]), nil
}
