package shimwire

import (
	"fmt"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// Prefixes of the reason that a shim gives when its VM ends. codes.FromText matches on them.
const (
	EndedPanic    = "the guest's kernel panicked"
	EndedPowerOff = "the guest powered itself off"
	EndedReset    = "the guest reset before its agent was up"
	EndedNoBoot   = "the guest did not come up"
	EndedSecrets  = "its secrets did not come"
)

const (
	StalledReason = "its writes wait until a standby has them"
	DeposedReason = "its data may be taken over by another node"
)

// ShowStall returns the status of a VM whose flushes may have waited for long. That is then the likely
// cause of any complaint from its guest.
func ShowStall(st vmspec.Status, stalled bool) vmspec.Status {
	if stalled && st.ShimPID != 0 && st.Why.Code != codes.Paused {
		st.SetReason(codes.AwaitsCopy, StalledReason)
	}
	return st
}

// PausedReason is the Status.Reason of a leased VM without a lease.
const PausedReason = "the VM is paused: no lease lets it run"

// ErrSwitchedOff is the reason of a VM with MayPowerOff whose guest has shut down in order.
func ErrSwitchedOff(vm vmspec.VM) error {
	return codes.SwitchedOff.Wrap(fmt.Errorf("it was powered off from inside, and stays off; to start it: form start %s", vm.Guest.Hostname))
}
