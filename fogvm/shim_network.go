package fogvm

import (
	"context"
	"net"
	"net/netip"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/p2p/panics"
)

// openBridge creates the guest's card on the bridge, or returns nil. A failure is not fatal.
func (s *shim) openBridge() *guestnet.OpenCard {
	if s.spec.Bridge == nil {
		return nil
	}
	card, err := s.spec.Bridge.Open(s.spec.VM.Guest.Expose, s.spec.Egress)
	if err != nil {
		s.log.Warn("the guest is not on the bridge", "err", err)
		s.updateStatus(func(st *Status) { st.BridgeProblem = "the guest is not on the bridge: " + err.Error() })
		return nil
	}
	return card
}

func (s *shim) closeBridge(card *guestnet.OpenCard) {
	if card == nil {
		return
	}
	if err := card.Close(); err != nil {
		s.log.Warn("cannot remove the guest's card from the bridge", "err", err)
	}
}

// watchBridgeAddress keeps the guest's bridge address in the status up to date, until ctx ends.
func (s *shim) watchBridgeAddress(ctx context.Context, card *guestnet.OpenCard) {
	if card == nil {
		return
	}
	defer panics.Contain(panics.Packet, nil)
	watch, err := card.WatchLease(func(address netip.Prefix, problem string) {
		s.updateStatus(func(st *Status) {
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
		s.updateStatus(func(st *Status) { st.BridgeProblem, st.BridgeAddress = err.Error(), "" })
	}
}

func (s *shim) serveMesh(ctx context.Context, c *lineConn) {
	s.mesh.Serve(ctx, c, func() bool { return s.sendReply(c, nil) }, s.sendLocations)
}

// sendLocations does nothing without an agent, which gets the locations when it connects.
func (s *shim) sendLocations(where []guest.Location) {
	agent, err := s.connectedAgent()
	if err != nil {
		return
	}
	if err := agent.Locate(where); err != nil {
		s.log.Warn("cannot send the addresses of peers to the guest", "err", err)
	}
}

func (s *shim) openStatementStream() (net.Conn, error) {
	agent, err := s.connectedAgent()
	if err != nil {
		return nil, err
	}
	return agent.Mesh()
}
