package vmhost

import (
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
)

// setLease lets the VM run until the given time, and then pauses it as a shim would.
func (v *fakeVM) setLease(until time.Duration) {
	v.updateStatus(func(s *vmspec.Status) {
		s.Leased, s.HeldUntil = true, shimwire.NewLeaseEnd(s.HeldUntil, until)
		v.applyLease(s)
	})
}

func (v *fakeVM) applyLease(s *vmspec.Status) {
	if s.ShimPID == 0 {
		return // it has ended
	}
	left := s.HeldUntil - boottime.Now()
	switch paused := v.held.Phase != ""; {
	case left <= 0 && !paused:
		v.held = *s
		s.Phase, s.Ready, s.Reason = vmspec.Unhealthy, false, shimwire.PausedReason
	case left > 0 && paused:
		v.held.Leased, v.held.HeldUntil = true, s.HeldUntil
		*s, v.held = v.held, vmspec.Status{}
	}
	if left > 0 {
		time.AfterFunc(left, func() { v.updateStatus(v.applyLease) })
	}
}
