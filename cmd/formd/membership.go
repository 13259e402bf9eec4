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

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// revocations is what *crdt.Replica knows of who is out.
type revocations interface {
	View() *crdt.View
	Revocation(key stmt.Key, member []byte) []byte
	Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error)
}

// refusers are the peers of a node; *p2p.Node has these methods.
type refusers interface {
	Peers() []peer.ID
	RefusedBy() []string
}

// standing says whether this node is a member of its network. A node that was taken out
// knows it by a revocation that it holds: peers send it when they refuse the node. What
// peers say without one stops only a node that no peer has ever admitted.
type standing struct {
	id    *identity
	state revocations
	peers refusers // nil until the network is open
	log   *slog.Logger
	save  func() error // keeps id

	awaits atomic.Bool // no peer has ever admitted this node
	once   sync.Once
	out    chan struct{} // closed: a revocation has ended the membership
}

func newStanding(id *identity, state revocations, log *slog.Logger, save func() error) *standing {
	s := &standing{id: id, state: state, log: log, save: save, out: make(chan struct{})}
	s.awaits.Store(id.Awaits)
	s.look(state.View())
	return s
}

// look closes out when the node is no member in v, and a revocation says why.
func (s *standing) look(v *crdt.View) {
	self := s.id.self()
	if !s.id.open() && !v.IsMember(self, stmt.RoleNode) && s.state.Revocation(self, s.id.Admission) != nil {
		s.once.Do(func() { close(s.out) })
	}
}

// heed takes the proof that a peer sends with its refusal, if it is a revocation of this
// node or of the ticket that it joined by.
func (s *standing) heed(by peer.ID, proof []byte) {
	m, err := stmt.CheckMember(proof, s.id.network(), s.id.Root)
	if err == nil && (!m.Revoked || m.Key != s.id.self() && m.Key != s.id.joinedBy()) {
		err = errors.New("it does not revoke this node")
	}
	if err == nil {
		_, err = s.state.Submit(context.Background(), proof)
	}
	if err != nil && !errors.Is(err, crdt.ErrStale) {
		s.log.Warn("a peer refuses this node, and its proof does not hold", "peer", by, "err", err)
	}
}

// barred says whether no peer has ever admitted this node, and some refuse it.
func (s *standing) barred() bool {
	return s.awaits.Load() && (done(s.out) || len(s.peers.Peers()) == 0 && len(s.peers.RefusedBy()) > 0)
}

// trouble says in which way the node is no member, and the way back; both empty: it is
// one, as far as it knows.
func (s *standing) trouble() (detail, fix string) {
	const (
		stopped = "it decides nothing, and its VMs are shut down; their disks stay under --data"
		renew   = "restart with a new ticket, which form net invite prints on a node of the network: formd run --join TICKET"
	)
	out, refused := done(s.out), s.peers.RefusedBy()
	switch {
	case out && s.state.View().Revoked(s.id.self()):
		return "this node was taken out of its network, and its key cannot come back: " + stopped,
			"to join again, start formd with an empty --data and a new ticket: formd run --data DIR --join TICKET"
	case out:
		return "the ticket that this node joined by was revoked, with its members: " + stopped, renew
	case s.barred() && len(refused) > 0:
		return "this node was never admitted to its network, and decides nothing; a peer says: " + refused[0], renew
	}
	return "", ""
}

// standingTick is how often a node that waits to be admitted looks for peers.
const standingTick = 500 * time.Millisecond

// run follows views until ctx ends, and notes when a peer first admits this node.
func (s *standing) run(ctx context.Context, views <-chan *crdt.View, kick func()) {
	tick := time.NewTicker(standingTick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case v, ok := <-views:
			if !ok {
				return
			}
			s.look(v)
		case <-tick.C:
			if len(s.peers.Peers()) == 0 {
				continue
			}
			if s.awaits.Swap(false) {
				s.id.Awaits = false
				if err := s.save(); err != nil {
					s.log.Warn("that this node was admitted is not kept over a restart", "err", err)
				}
				kick()
			}
			tick.Stop()
		}
	}
}

// tellOut has the log and the history say that this node was taken out, once it is.
func (d *formd) tellOut(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-d.standing.out:
	}
	detail, fix := d.standing.trouble()
	d.log.Error(detail, "fix", fix)
	about := strings.TrimPrefix(detail, "this node ")
	if about == detail {
		about = "is out of its network: " + detail
	}
	d.chronicle.keep(history.PastEvent{Kind: kindTakenOut, Text: about + "; " + fix})
}

// admitted waits while this node is out of its network, or peers refuse it and none has ever
// admitted it. It says whether the node is ready then; it is not when ctx ends before.
func (d *formd) admitted(ctx context.Context) bool {
	excluded := func() bool { return d.standing.barred() || done(d.standing.out) }
	if !excluded() {
		return true
	}
	detail, fix := d.standing.trouble()
	if !done(d.standing.out) { // else tellOut says it
		d.log.Error(detail, "fix", fix)
	}
	fmt.Fprintf(d.stderr, "formd: not ready: %s; %s\n", detail, fix)
	// systemd would end a service that is silent for long, and doctor could not be asked.
	d.notify("STATUS=not ready: " + detail + "\n" + daemon.SdNotifyReady)
	tick := time.NewTicker(standingTick)
	defer tick.Stop()
	for excluded() {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
	}
	d.notify("STATUS=")
	return true
}

// errTakenOut is a Problem when this node was taken out of its network; nil: it was not.
func (o *operator) errTakenOut() error {
	if o.state == nil || o.id.open() {
		return nil
	}
	if v := o.state.View(); v.IsMember(o.id.self(), stmt.RoleNode) || o.state.Revocation(o.id.self(), o.id.Admission) == nil {
		return nil
	}
	return api.Problemf(api.ExitNotAllowed, "this node was taken out of its network, and admits nobody").
		WithHint("ask a node of the network: form net invite, over there")
}
