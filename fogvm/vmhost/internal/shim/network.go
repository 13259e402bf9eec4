package shim

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/panics"
)

// watchBridgeAddress keeps the guest's bridge address in the status up to date, until ctx ends. dhcp is
// nil if the guest is not on the bridge.
func (s *shim) watchBridgeAddress(ctx context.Context, dhcp *os.File) {
	if dhcp == nil {
		return
	}
	defer panics.Contain(panics.Packet, nil)
	allow := func(a netip.Addr) error {
		return s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskAllowAddress, Address: a})
	}
	watch, err := s.spec.Bridge.WatchLease(dhcp, allow, func(address netip.Prefix, problem string) {
		s.updateStatus(func(st *vmspec.Status) {
			st.BridgeProblem, st.BridgeAddress = problem, ""
			if address.IsValid() {
				st.BridgeAddress = address.String()
			}
		})
	})
	if err == nil {
		err = watch.Run(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.log.Warn("cannot watch the guest's address on the bridge", "err", err)
		s.updateStatus(func(st *vmspec.Status) { st.BridgeProblem, st.BridgeAddress = err.Error(), "" })
	}
}

// limitReporter returns a function that puts a limit in the status, at most once a minute. It does not block.
func (s *shim) limitReporter() func(limit string) {
	rarely := rate.Sometimes{Interval: time.Minute}
	return func(limit string) {
		rarely.Do(func() {
			go s.updateStatus(func(st *vmspec.Status) { st.Limit, st.LimitReports = limit, st.LimitReports+1 })
		})
	}
}

// expiryGrace is how long formd has to stop a VM whose lifetime has ended. After that, the shim does it.
const expiryGrace = 5 * time.Second

func (s *shim) setFence(f fence.Fence) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.expiry != nil {
		s.expiry.Stop()
	}
	if f.Expires != 0 {
		s.expiry = time.AfterFunc(time.Until(time.Unix(f.Expires, 0).Add(expiryGrace)), func() {
			s.log.Info("the VM's lifetime has ended")
			s.requestStop(s.setFence(fence.Closed) != nil) // a guest that keeps its network gets no time to shut down
		})
	}
	s.egress.Set(f.Egress)
	s.mesh.Isolated.Store(f.Isolated)
	if s.spec.Bridge != nil && !f.Network().IsZero() {
		return errors.New("its card on the bridge would bypass the fence")
	}
	return nil
}

func (s *shim) showRefusals(list string) {
	s.updateStatus(func(st *vmspec.Status) { st.Refused, st.RefusalReports = list, st.RefusalReports+1 })
}

func (s *shim) serveMesh(ctx context.Context, c *shimwire.Conn) {
	s.mesh.Serve(ctx, c, func() bool { return s.sendReply(c, nil) }, s.sendLocations)
}

// sendLocations does nothing without an agent, which gets the locations when it connects.
func (s *shim) sendLocations(where []guestwire.Location) {
	agent, err := s.connectedAgent()
	if err != nil {
		return
	}
	if err := agent.Locate(where); err != nil {
		s.log.Warn("cannot send the addresses of peers to the guest", "err", err)
	}
}

func (s *shim) openStatementStream() (net.Conn, error) {
	if s.mesh.Isolated.Load() { // the statements have the variables of the owner's other apps
		return nil, errors.New("the guest is isolated")
	}
	agent, err := s.awaitAgent()
	if err != nil {
		return nil, err
	}
	return agent.Mesh()
}
