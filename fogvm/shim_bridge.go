package fogvm

import (
	"context"
	"net/netip"

	"github.com/formthefog/formation/p2p/panics"
)

// openBridge creates the guest's card on the bridge, or returns nil. A failure is not fatal.
func (s *shim) openBridge() *openCard {
	if s.spec.Bridge == nil {
		return nil
	}
	card, err := s.spec.Bridge.open(s.spec.VM.Guest.Expose, s.spec.Egress)
	if err != nil {
		s.log.Warn("the guest is not on the bridge", "err", err)
		s.updateStatus(func(st *Status) { st.BridgeProblem = "the guest is not on the bridge: " + err.Error() })
		return nil
	}
	return card
}

func (s *shim) closeBridge(card *openCard) {
	if card == nil {
		return
	}
	if err := card.close(); err != nil {
		s.log.Warn("cannot remove the guest's card from the bridge", "err", err)
	}
}

// watchBridgeAddress keeps the guest's bridge address in the status up to date, until ctx ends.
func (s *shim) watchBridgeAddress(ctx context.Context, card *openCard) {
	if card == nil {
		return
	}
	defer panics.Contain(panics.Packet, nil)
	watch, err := card.watchLease(func(address netip.Prefix, problem string) {
		s.updateStatus(func(st *Status) {
			st.BridgeProblem, st.BridgeAddress = problem, ""
			if address.IsValid() {
				st.BridgeAddress = address.String()
			}
		})
	})
	if err == nil {
		err = watch.run(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.log.Warn("cannot watch the guest's address on the bridge", "err", err)
		s.updateStatus(func(st *Status) { st.BridgeProblem, st.BridgeAddress = err.Error(), "" })
	}
}
