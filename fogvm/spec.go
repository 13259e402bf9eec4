package fogvm

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/internal/replication/copyrules"
)

// Files of a run directory.
const (
	specFile   = disks.DefinitionFile // shimSpec: what to run; written by the Manager
	stateFile  = disks.StateFile      // savedState: written by the keeper
	diskFile   = disks.DiskFile
	lockFile   = "shim.lock" // locked by the live keeper and shim
	shimOutput = "shim.out"
	shimLog    = "shim.log"
	consoleLog = "console.log"
	appLog     = "app.log"
	cacheDir   = ".cache"
)

// shimSpec is a VM's definition: everything that its shim needs.
type shimSpec struct {
	VM          VM            `json:"vm"`
	QEMU        string        `json:"qemu"`
	Accel       string        `json:"accel"`
	MayEmulate  bool          `json:"may_emulate,omitempty"` // if KVM hangs the guest
	Initramfs   string        `json:"initramfs"`
	UID         uint32        `json:"uid,omitempty"` // of QEMU and the shim; 0: the keeper's own
	GID         uint32        `json:"gid,omitempty"`
	StopTimeout time.Duration `json:"stop_timeout"`
	// CounterKHz is the TSC rate for an emulated guest (see package tsc); 0: unknown.
	CounterKHz uint64 `json:"counter_khz,omitempty"`
	// Egress is Config.Egress.
	Egress []netip.Prefix `json:"egress,omitempty"`
	// Limits apply until the Manager sends others; nil: none.
	Limits *Limits `json:"limits,omitempty"`
	// Bridge is the guest's second network card; nil: it has none.
	Bridge *guestnet.Card `json:"bridge,omitempty"`
	// Beside is a random text if the VM started as a VM.Next, and else empty. The run directory of such
	// a VM is renamed while it runs, so the name of its cgroup derives from this text.
	Beside string `json:"beside,omitempty"`
	// Rule is the first rule of the log through which the VM gets its disks; nil: it uses the files.
	Rule *copyrules.Rule `json:"rule,omitempty"`
	// Arrival is set if the VM got its memory from another node.
	Arrival *arrivalSpec `json:"arrival,omitempty"`
	// Trees is the file in the run directory with the dm-verity trees of a confidential VM's layers.
	Trees string `json:"trees,omitempty"`
	// EditsKernel is the result of the function editsKernel, for a simulated confidential VM.
	EditsKernel bool `json:"edits_kernel,omitempty"`
	// Template is true if the shim inherits a template; see keeperMemoryFD.
	Template   bool     `json:"template,omitempty"`
	TemplateID string   `json:"template_id,omitempty"`
	TemplateOf Template `json:"template_of,omitempty"`
}

func (s shimSpec) cgroupName(dir string) string {
	if s.Arrival != nil {
		return cgroupName(s.Arrival.Name)
	}
	return cgroupName(cmp.Or(s.Beside, dir))
}

// hasLog reports whether the shim serves the writable disks to QEMU.
func (s shimSpec) hasLog() bool { return s.Rule != nil || s.Arrival != nil }

// makesTemplate reports whether the VM runs only to be saved as a template.
func (s shimSpec) makesTemplate() bool { return s.VM.DiskBytes == 0 && s.VM.Confidential == nil }
