// Package membership follows a node's place in its network: whether it is admitted, removed or has a twin, and which
// other nodes it knows.
//
// Guarantees: once a peer has admitted the node, only a signed revocation removes it.
package membership

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// Config has the dependencies of an Own.
type Config struct {
	Identity *identity.Identity
	State    *statesync.Replica
	IsAlive  func(node stmt.Key) bool
	Logger   *slog.Logger
}

// Peers is the part of *p2p.Node that lists peers and their refusals.
type Peers interface {
	Peers() []peer.ID
	Addrs() []string
	RefusalReasons() []string
}

// Own tracks whether this node is a member of its network. A node counts as removed only
// if it has a revocation, which peers send when they refuse it. A refusal without proof stops only
// a node that no peer has ever admitted.
type Own struct {
	cfg   Config
	peers Peers // nil until the network is open

	awaitsAdmission atomic.Bool // no peer has ever admitted this node
	once            sync.Once
	removed         chan struct{} // closed when a revocation ends the membership
}

// New reads the membership from the identity and the state. Call SetPeers before the node runs.
func New(c Config) *Own {
	s := &Own{cfg: c, removed: make(chan struct{})}
	s.awaitsAdmission.Store(c.Identity.Awaits)
	s.checkRevoked(c.State.View())
	return s
}

// SetPeers supplies the network, which needs HandleRefusalProof to open.
func (s *Own) SetPeers(p Peers) { s.peers = p }

// Removed is closed when a revocation ends the membership.
func (s *Own) Removed() <-chan struct{} { return s.removed }

// AwaitsAdmission reports whether no peer has ever admitted this node.
func (s *Own) AwaitsAdmission() bool { return s.awaitsAdmission.Load() }

// checkRevoked closes removed if the node is not a member in v because of a revocation.
func (s *Own) checkRevoked(v *crdt.View) {
	self := s.cfg.Identity.NodeKey()
	if !s.cfg.Identity.IsOpenNetwork() && !v.IsMember(self, stmt.RoleNode) && s.cfg.State.Revocation(self, s.cfg.Identity.Admission) != nil {
		s.once.Do(func() { close(s.removed) })
	}
}

// HandleRefusalProof applies the proof in a peer's refusal, if it revokes this node or its invite.
func (s *Own) HandleRefusalProof(by peer.ID, proof []byte) {
	m, err := stmt.CheckMember(proof, s.cfg.Identity.Network(), s.cfg.Identity.Root)
	if err == nil && (!m.Revoked || m.Key != s.cfg.Identity.NodeKey() && m.Key != s.cfg.Identity.InviteKey()) {
		err = errors.New("it does not revoke this node")
	}
	if err == nil {
		_, err = s.cfg.State.Submit(context.Background(), proof)
	}
	if err != nil && !errors.Is(err, crdt.ErrStale) {
		s.cfg.Logger.Warn("a peer refuses this node, but its proof is invalid", "peer", by, "err", err)
	}
}

// IsBarred reports whether no peer has ever admitted this node, and some peer refuses it.
func (s *Own) IsBarred() bool {
	return s.awaitsAdmission.Load() && (wakeup.IsClosed(s.removed) || len(s.peers.Peers()) == 0 && len(s.peers.RefusalReasons()) > 0)
}

// DescribeProblem returns why the node is not a member and the remedy, or two empty strings.
func (s *Own) DescribeProblem() (detail, fix string) {
	const stopped = "the node makes no decisions, and its VMs are shut down; their disks stay under --data"
	out, refused, renew := wakeup.IsClosed(s.removed), s.peers.RefusalReasons(), s.RenewHint()
	switch {
	case out && s.cfg.State.View().Revoked(s.cfg.Identity.NodeKey()):
		return "this node was removed from its network, and its key cannot rejoin: " + stopped,
			"to join again, start formd with an empty --data and a new ticket: formd run --data DIR --join TICKET"
	case out:
		return "the ticket that this node joined with was revoked together with its members: " + stopped, renew
	case s.IsBarred() && len(refused) > 0:
		return "this node was never admitted to its network and makes no decisions; a peer says: " + phrase.Refusal(refused[0]), renew
	}
	return "", ""
}

// RenewHint tells how this node gets a ticket that admits it.
func (s *Own) RenewHint() string {
	if s.cfg.Identity.HasPublicTicket() {
		return identity.RenewPublicHint
	}
	return "get a new ticket with form net invite --role node on a node of the network, then restart formd with it: --join-file FILE or --join TICKET"
}

// PollInterval is how often a node that waits to be admitted checks for peers.
const PollInterval = 500 * time.Millisecond

// Run follows views until ctx ends, and records when a peer first admits this node.
func (s *Own) Run(ctx context.Context, views <-chan *crdt.View, kick func()) {
	tick := time.NewTicker(PollInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case v, ok := <-views:
			if !ok {
				return
			}
			s.checkRevoked(v)
			if wakeup.IsClosed(s.removed) && s.cfg.Identity.Source != "" && !s.cfg.Identity.Awaits {
				tick.Stop()
				s.cfg.Identity.Awaits = true // so that the next start joins with the ticket that is published then
				if err := s.cfg.Identity.Save(); err != nil {
					s.cfg.Logger.Warn("cannot save that this node needs a new ticket", "err", err)
				}
			}
		case <-tick.C:
			if len(s.peers.Peers()) == 0 {
				continue
			}
			if s.awaitsAdmission.Swap(false) {
				s.cfg.Identity.Awaits = false
				if err := s.cfg.Identity.Save(); err != nil {
					s.cfg.Logger.Warn("cannot save that this node was admitted; a restart would forget it", "err", err)
				}
				kick()
			}
			tick.Stop()
		}
	}
}
