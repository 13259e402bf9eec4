package vmhost

import (
	"context"
	"net"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// hypervisor starts VMs that outlive the caller. dir is the VM's existing run directory. A
// hypervisor stores only caches outside it.
type hypervisor interface {
	// start prepares dir, keeping an existing disk, and launches the VM. With a rule, the VM gets its
	// disks through a log.
	start(ctx context.Context, dir string, vm vmspec.VM, rule *copyrules.Rule) (runningVM, error)
	// receive launches a paused VM without disks in dir, for the memory of a live move.
	receive(ctx context.Context, dir string, vm vmspec.VM, from vmspec.Arrival) (runningVM, error)
	// adopt finds the VM that runs in dir. ErrNotRunning means that there is none, and that only
	// files in dir remain of an earlier one.
	adopt(ctx context.Context, dir string) (runningVM, error)
	// accelerator returns the accelerator's name, and a warning for the operator or "".
	accelerator() (name, warning string)
	measureMemory() (pressure.Host, error)
	// measureResident returns the bytes of the host's memory that a running VM occupies.
	measureResident(vmspec.Status) (uint64, error)
}

// runningVM is the Manager's handle on a started VM.
type runningVM interface {
	// watch delivers the current status and each change. The channel closes when ctx ends, or when
	// the VM has ended, after a last status with the Reason.
	watch(ctx context.Context) <-chan vmspec.Status
	// open starts a dial or exec stream.
	open(ctx context.Context, req shimwire.Request) (net.Conn, error)
	// call sends a request whose reply is only success or an error: authorize, secrets, hold, grow.
	call(ctx context.Context, req shimwire.Request) error
	// stop shuts the VM down, or kills it if force is set, and waits for its processes to end.
	stop(ctx context.Context, force bool) error
}
