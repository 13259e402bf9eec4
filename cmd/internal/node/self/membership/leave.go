package membership

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// leaveTimeout is how long a node waits for a peer to accept that it has left.
const leaveTimeout = 40 * time.Second

// Leave removes this node permanently, without the root key: the node names its own key as an
// operator, and signs the revocation with it. It returns when a peer has dropped the node.
func (s *Own) Leave(ctx context.Context) error {
	self, before := s.cfg.Identity.NodeKey(), s.peers.Peers()
	switch {
	case s.cfg.Identity.IsOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open, so it has no list of members", s.cfg.Identity.Name).
			WithHint("to leave it, run form node drain and stop formd")
	case s.cfg.Identity.RootKey != nil:
		return api.Problemf(api.ExitNotAllowed, "this node has the network's root key").
			WithHint("first move root.key into the data folder of another node, and restart both")
	case len(before) == 0 && wakeup.IsClosed(s.removed):
		return nil
	case len(before) == 0:
		return api.Problemf(api.ExitUnreachable, "no other node is connected, so none would learn that this node has left").
			WithHint("form doctor tells why; or just stop formd, and the others forget this node after a week")
	}
	via, err := stmt.SignOperators(s.cfg.Identity.Key, s.cfg.Identity.Network(), []stmt.Key{self})
	if err != nil {
		return err
	}
	had := s.cfg.State.CopiesRemovedWith(self)
	if err := crdt.CheckCopiesFit(had); err != nil {
		return api.Problemf(api.ExitNotAllowed, "%v", err).WithHint("first run form node drain, or run form node forget on a node that has the root key")
	}
	body := stmt.MemberBody{Key: self, Role: stmt.RoleNode, Revoked: true}.WithBases(s.cfg.State.View().BasesOf(self)).WithCopies(had)
	raw, err := stmt.SignMember(s.cfg.Identity.Key, s.cfg.Identity.Network(), body, via, 0, 0)
	if err != nil {
		return err
	}
	if _, err := s.cfg.State.Submit(ctx, raw); err != nil && !errors.Is(err, crdt.ErrStale) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	for wakeup.Sleep(ctx, PollInterval) {
		if now := s.peers.Peers(); slices.ContainsFunc(before, func(p peer.ID) bool { return !slices.Contains(now, p) }) {
			return nil
		}
	}
	return api.Problemf(api.ExitTimeout, "this node has left, but no peer has confirmed that yet").WithHint("keep formd running, and repeat: form node leave")
}
