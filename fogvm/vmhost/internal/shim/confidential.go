package shim

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// openConfidentialStream opens the stream of shimwire.OpCustody or shimwire.OpOwner.
func (s *shim) openConfidentialStream(op string) (net.Conn, error) {
	agent, err := s.awaitAgent()
	switch {
	case s.spec.VM.Confidential == nil:
		return nil, errors.New("the VM is not confidential")
	case err != nil:
		return nil, err
	case op == shimwire.OpOwner:
		return s.shape(agent.Owner())
	}
	return agent.Custody()
}

// greetConfidentialGuest sends the hints that a confidential guest accepts: the time, and its place on the mesh.
func greetConfidentialGuest(conn *guestwire.Conn, cfg guestwire.Config) error {
	return errors.Join(conn.SetTime(time.Now()), conn.Configure(guestwire.Config{Mesh: cfg.Mesh}))
}

// passDiskVerdict tells the log of the copies whether a confidential guest refuses its disks, or runs on them.
func (s *shim) passDiskVerdict(g guestwire.Status) {
	isRefused, isInUse := g.Why.Code == codes.OlderDisk, g.MeshKey != "" || g.Phase == guestwire.PhaseReady
	if s.spec.VM.Confidential == nil || s.disks == nil || !isRefused && !isInUse {
		return
	}
	if log := s.disks.Log(); log != nil {
		if err := log.Doubt(isRefused); err != nil {
			s.log.Warn("cannot note whether the guest refuses its disks", "err", err)
		}
	}
}

// errFirmwareSilent explains a confidential guest that has never answered. It has no console that could.
func errFirmwareSilent(within time.Duration) error {
	return codes.BootFailed.Wrap(fmt.Errorf("%s within %v: its firmware stops in silence if the kernel, the initramfs or the command line differs from its base's",
		shimwire.EndedNoBoot, within))
}

// confidentialEnd returns why a confidential guest has ended its VM, or nil for a reboot. It has no console, so
// only its last report can tell a failure from an orderly end.
func confidentialEnd(vm vmspec.VM, last guestwire.Status, wasReady, hasReset bool) error {
	switch {
	case last.Phase == guestwire.PhaseFailed:
		return cmp.Or(last.Why.Code, codes.BootFailed).Wrap(errors.New(cmp.Or(last.Reason, "the confidential guest has failed")))
	case last.Phase != guestwire.PhaseStopping:
		return codes.PoweredOff.Wrap(errors.New("the confidential guest ended without giving a reason; its kernel may have panicked, lacked memory, or read a damaged layer of its pack"))
	case hasReset:
		return nil
	case vm.MayPowerOff && wasReady:
		return shimwire.ErrSwitchedOff(vm)
	}
	return codes.PoweredOff.Wrap(errors.New(shimwire.EndedPowerOff))
}
