package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/wakeup"
)

// revocations is the part of *crdt.Replica that knows about removed keys.
type revocations interface {
	View() *crdt.View
	Revocation(key stmt.Key, member []byte) []byte
	Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error)
}

// refusers is the part of *p2p.Node that lists peers and their refusals.
type refusers interface {
	Peers() []peer.ID
	RefusalReasons() []string
}

// ownMembership tracks whether this node is a member of its network. A node counts as removed only
// if it has a revocation, which peers send when they refuse it. A refusal without proof stops only
// a node that no peer has ever admitted.
type ownMembership struct {
	id    *identity
	state revocations
	peers refusers // nil until the network is open
	log   *slog.Logger
	save  func() error // writes id to the disk

	awaitsAdmission atomic.Bool // no peer has ever admitted this node
	once            sync.Once
	removed         chan struct{} // closed when a revocation ends the membership
}

func newOwnMembership(id *identity, state revocations, log *slog.Logger, save func() error) *ownMembership {
	s := &ownMembership{id: id, state: state, log: log, save: save, removed: make(chan struct{})}
	s.awaitsAdmission.Store(id.Awaits)
	s.checkRevoked(state.View())
	return s
}

// checkRevoked closes removed if the node is not a member in v because of a revocation.
func (s *ownMembership) checkRevoked(v *crdt.View) {
	self := s.id.nodeKey()
	if !s.id.isOpenNetwork() && !v.IsMember(self, stmt.RoleNode) && s.state.Revocation(self, s.id.Admission) != nil {
		s.once.Do(func() { close(s.removed) })
	}
}

// handleRefusalProof applies the proof in a peer's refusal, if it revokes this node or its invite.
func (s *ownMembership) handleRefusalProof(by peer.ID, proof []byte) {
	m, err := stmt.CheckMember(proof, s.id.networkID(), s.id.Root)
	if err == nil && (!m.Revoked || m.Key != s.id.nodeKey() && m.Key != s.id.inviteKey()) {
		err = errors.New("it does not revoke this node")
	}
	if err == nil {
		_, err = s.state.Submit(context.Background(), proof)
	}
	if err != nil && !errors.Is(err, crdt.ErrStale) {
		s.log.Warn("a peer refuses this node, but its proof is invalid", "peer", by, "err", err)
	}
}

// isBarred reports whether no peer has ever admitted this node, and some peer refuses it.
func (s *ownMembership) isBarred() bool {
	return s.awaitsAdmission.Load() && (wakeup.IsClosed(s.removed) || len(s.peers.Peers()) == 0 && len(s.peers.RefusalReasons()) > 0)
}

// describeProblem returns why the node is not a member and the remedy, or two empty strings.
func (s *ownMembership) describeProblem() (detail, fix string) {
	const stopped = "the node makes no decisions, and its VMs are shut down; their disks stay under --data"
	out, refused, renew := wakeup.IsClosed(s.removed), s.peers.RefusalReasons(), s.renewHint()
	switch {
	case out && s.state.View().Revoked(s.id.nodeKey()):
		return "this node was removed from its network, and its key cannot rejoin: " + stopped,
			"to join again, start formd with an empty --data and a new ticket: formd run --data DIR --join TICKET"
	case out:
		return "the ticket that this node joined with was revoked together with its members: " + stopped, renew
	case s.isBarred() && len(refused) > 0:
		return "this node was never admitted to its network and makes no decisions; a peer says: " + phrase.Refusal(refused[0]), renew
	}
	return "", ""
}

// renewHint tells how this node gets a ticket that admits it.
func (s *ownMembership) renewHint() string {
	if s.id.hasPublicTicket() {
		return renewPublicHint
	}
	return "get a new ticket with form net invite on a node of the network, then restart formd with it: --join-file FILE or --join TICKET"
}

// admissionPollInterval is how often a node that waits to be admitted checks for peers.
const admissionPollInterval = 500 * time.Millisecond

// run follows views until ctx ends, and records when a peer first admits this node.
func (s *ownMembership) run(ctx context.Context, views <-chan *crdt.View, kick func()) {
	tick := time.NewTicker(admissionPollInterval)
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
			if wakeup.IsClosed(s.removed) && s.id.Source != "" && !s.id.Awaits {
				tick.Stop()
				s.id.Awaits = true // so that the next start joins with the ticket that is published then
				if err := s.save(); err != nil {
					s.log.Warn("cannot save that this node needs a new ticket", "err", err)
				}
			}
		case <-tick.C:
			if len(s.peers.Peers()) == 0 {
				continue
			}
			if s.awaitsAdmission.Swap(false) {
				s.id.Awaits = false
				if err := s.save(); err != nil {
					s.log.Warn("cannot save that this node was admitted; a restart would forget it", "err", err)
				}
				kick()
			}
			tick.Stop()
		}
	}
}

// reportRemoval waits until this node is removed, and then writes that to the log and the history.
func (d *formd) reportRemoval(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-d.membership.removed:
	}
	detail, fix := d.membership.describeProblem()
	d.log.Error(detail, "fix", fix)
	about := strings.TrimPrefix(detail, "this node ")
	if about == detail {
		about = "is no longer in its network: " + detail
	}
	d.recorder.record(history.PastEvent{Kind: kindRemoved, Text: about + "; " + fix})
}

// waitUntilAdmitted waits while this node is removed or barred. It returns false if ctx ends first.
func (d *formd) waitUntilAdmitted(ctx context.Context) bool {
	excluded := func() bool { return d.membership.isBarred() || wakeup.IsClosed(d.membership.removed) }
	if !excluded() {
		return true
	}
	detail, fix := d.membership.describeProblem()
	if !wakeup.IsClosed(d.membership.removed) { // otherwise reportRemoval logs it
		d.log.Error(detail, "fix", fix)
	}
	fmt.Fprintf(d.stderr, "formd: not ready: %s; %s\n", detail, fix)
	// systemd would kill a service that never reports ready, and then doctor could not be asked.
	d.notifySystemd("STATUS=not ready: " + detail + "\n" + daemon.SdNotifyReady)
	for excluded() {
		if !wakeup.Sleep(ctx, admissionPollInterval) {
			return false
		}
	}
	d.notifySystemd("STATUS=")
	return true
}
