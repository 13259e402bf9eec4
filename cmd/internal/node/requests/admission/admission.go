// Package admission decides which peers may connect to a node, and for whom each one acts.
//
// Guarantees: a peer is a member node, or has a session of an admitted owner. A peer that loses this right is
// disconnected within 30 seconds.
//
// Not guaranteed: what an admitted peer may do; package api has those rules.
package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

// State is the part of *statesync.Replica that admission uses.
type State interface {
	View() *crdt.View
	Admit(ctx context.Context, raw []byte, vouched stmt.Key) (stmt.Key, stmt.Role, error)
	Revocation(key stmt.Key, member []byte) []byte
	RemovedDevice(owner, key stmt.Key) bool
}

// Admission accepts connections from member nodes, and from clients that present a session of an
// admitted owner. It remembers which owner each client acts for.
type Admission struct {
	cfg     Config
	network stmt.NetworkID
	self    stmt.Key
	hello   []byte
	vouched map[stmt.Key]bool // peers whose membership may rest on an expired invite

	answeredTwin atomic.Bool // after yieldedToTwin: the last reply to the twin no longer needs a connection

	mu       sync.Mutex
	sessions map[peer.ID]session
	refused  map[string]uint64 // connections, by reason
}

type session struct {
	signer  stmt.Key // the owner's own key, or a device's
	owner   stmt.Key
	expires time.Time
}

// Config has the dependencies of an Admission.
type Config struct {
	Identity      *identity.Identity
	State         State
	Now           func() time.Time
	YieldedToTwin <-chan struct{} // closed when this node yields to its twin; it then admits nobody
	Removed       <-chan struct{} // closed when this node is removed; it then admits only member nodes
}

// New returns an Admission that knows no session yet.
func New(c Config) (*Admission, error) {
	id := c.Identity
	hello, err := stmt.EncodeHello(stmt.Hello{Member: id.Member})
	if err != nil {
		return nil, fmt.Errorf("admission: %w", err)
	}
	return &Admission{
		network: id.Network(), self: id.NodeKey(), hello: hello, cfg: c, sessions: map[peer.ID]session{}, refused: map[string]uint64{},
		vouched: id.VouchedPeers(),
	}, nil
}

// Hello presents this node's membership.
func (a *Admission) Hello(peer.ID) ([]byte, error) { return a.hello, nil }

// Admit checks a peer. A peer that presents a session is a client, even if it has a node's key. The
// peer receives the text of the error.
func (a *Admission) Admit(ctx context.Context, from peer.ID, hello []byte) (client bool, err error) {
	if client, err = a.checkPeer(ctx, from, hello); err != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.refused[admissionReason(err)]++
	}
	return client, err
}

// RefusalCounts returns the number of refused connections by reason.
func (a *Admission) RefusalCounts() map[string]uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.refused)
}

// admissionReason returns the metric label for a refused connection.
func admissionReason(err error) string {
	for _, c := range []struct {
		err  error
		word string
	}{
		{stmt.ErrTooLarge, "size"}, {stmt.ErrEncoding, "shape"}, {stmt.ErrShape, "shape"}, {stmt.ErrNetwork, "network"},
		{stmt.ErrSignature, "signature"}, {stmt.ErrExpired, "expired"}, {stmt.ErrAuthority, "authority"}, {crdt.ErrQuota, "quota"},
	} {
		if errors.Is(err, c.err) {
			return c.word
		}
	}
	return "stranger"
}

// notMemberPhrase is part of every refusal of a non-member node. codes.FromText
// matches on it.
const notMemberPhrase = "is not a member of this network"

// errNodeRemoved is the refusal that a removed node sends.
var errNodeRemoved = errors.New("this node was removed from the network; ask another node, and if this one runs on your machine, stop its formd")

// attachRevocation adds the revocation behind err, if there is one, so that the refused peer can
// verify it. member is the statement that the peer presented.
func (a *Admission) attachRevocation(err error, key stmt.Key, member []byte) error {
	if raw := a.cfg.State.Revocation(key, member); raw != nil {
		return &p2p.ProvenError{Err: err, Proof: raw}
	}
	return err
}

func (a *Admission) checkPeer(ctx context.Context, from peer.ID, hello []byte) (client bool, err error) {
	if wakeup.IsClosed(a.cfg.YieldedToTwin) {
		return false, errKeyUsedTwice
	}
	state := a.cfg.State
	h, err := stmt.DecodeHello(hello)
	if err != nil {
		return false, fmt.Errorf("hello: %w", err)
	}
	key, err := stmt.KeyOfPeerID(string(from))
	if err != nil {
		return false, err
	}
	if v := state.View(); len(h.Session) == 0 && v.Revoked(key) && !v.IsMember(key, stmt.RoleNode) {
		return false, a.attachRevocation(codes.NodeNotMember.Wrap(fmt.Errorf("%s %s any more: it was removed; to join again it needs an empty --data and a new ticket",
			key, notMemberPhrase)), key, nil)
	}
	if wakeup.IsClosed(a.cfg.Removed) && len(h.Session) > 0 {
		return false, codes.NodeNotMember.Wrap(errNodeRemoved) // the code makes a client try its next peer
	}
	if wakeup.IsClosed(a.cfg.Removed) && !state.View().IsMember(key, stmt.RoleNode) {
		return false, errNodeRemoved // members may still connect and learn of the removal
	}
	if len(h.Member) > 0 {
		var vouched stmt.Key
		if a.vouched[key] {
			vouched = key
		}
		// A stale or unneeded statement is no reason to refuse a member. admitSession refuses the
		// session of a removed owner, with a better reason.
		_, _, err := state.Admit(ctx, h.Member, vouched)
		if err != nil && !errors.Is(err, crdt.ErrStale) && !(len(h.Session) > 0 && errors.Is(err, crdt.ErrNotMember)) {
			return false, a.attachRevocation(codes.BadMembership.Wrap(fmt.Errorf("membership: %w", err)), key, h.Member)
		}
	}
	if len(h.Session) > 0 {
		return true, a.admitSession(state.View(), from, key, h.Session)
	}
	if !state.View().IsMember(key, stmt.RoleNode) {
		return false, a.attachRevocation(codes.NodeNotMember.Wrap(fmt.Errorf("%s %s; it needs a ticket to join", key, notMemberPhrase)), key, h.Member)
	}
	return false, nil
}

func (a *Admission) admitSession(v *crdt.View, from peer.ID, key stmt.Key, raw []byte) error {
	by, owner, body, err := stmt.CheckSession(raw, a.network, key, a.self, a.cfg.Now())
	if err != nil {
		return fmt.Errorf("session: %w", err)
	}
	// codes.FromText matches on "form member add", "a ticket admits it" and
	// "form key device add" in these refusals.
	if v.Revoked(owner) && !v.OwnerAllowed(owner) {
		return codes.OwnerRemoved.Wrap(fmt.Errorf("owner %s was removed from this network; to readmit it, run on the node with the root key: form member add", owner))
	}
	if !v.OwnerAllowed(owner) {
		return codes.OwnerUnknown.Wrap(fmt.Errorf("owner %s is not a member of this network; a ticket admits it", owner))
	}
	if !v.SpeaksFor(by, owner) {
		if a.cfg.State.RemovedDevice(owner, by) {
			return codes.NotDevice.Wrap(fmt.Errorf("the owner has revoked the key %s for good; run form key new --out new.key, set FORM_KEY_FILE=new.key, and let the owner add that key: form key device add", by))
		}
		return codes.NotDevice.Wrap(fmt.Errorf("%s is not a device of owner %s; the owner can add it: form key device add", by, owner))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	// Otherwise a second connection could keep the streams of a revoked key open.
	if old, ok := a.sessions[from]; ok && (old.signer != by || old.owner != owner) {
		return fmt.Errorf("session: %w: this peer is already connected with the session of another key", stmt.ErrAuthority)
	}
	a.sessions[from] = session{by, owner, time.Unix(body.Expires, 0)}
	return nil
}

// Gone forgets a client's session.
func (a *Admission) Gone(p peer.ID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.sessions, p)
}

// CallerOf identifies a connected peer. The result has no owner if there is no session, the session
// has expired, or the owner or the device was removed.
func (a *Admission) CallerOf(p peer.ID) api.Caller {
	a.mu.Lock()
	defer a.mu.Unlock()
	s, client := a.sessions[p]
	c, v := api.Caller{Peer: p.String()}, a.cfg.State.View()
	key, err := stmt.KeyOfPeerID(string(p))
	c.Node = err == nil && v.IsMember(key, stmt.RoleNode)
	if client && !a.cfg.Now().After(s.expires) && v.SpeaksFor(s.signer, s.owner) {
		c.Owner = s.owner
		if s.signer != s.owner {
			c.Device = s.signer
		}
	}
	return c
}

// SessionOwner returns the owner that a peer acts for, for display. Access rules need CallerOf.
func (a *Admission) SessionOwner(p peer.ID) stmt.Key { return a.CallerOf(p).Owner }

// MayStay reports whether a peer is still a member node, or a client that may act for its owner.
func (a *Admission) MayStay(v *crdt.View, p peer.ID) bool {
	if wakeup.IsClosed(a.cfg.YieldedToTwin) {
		return false
	}
	a.mu.Lock()
	s, client := a.sessions[p]
	a.mu.Unlock()
	if client {
		return v.SpeaksFor(s.signer, s.owner)
	}
	key, err := stmt.KeyOfPeerID(string(p))
	return err == nil && v.IsMember(key, stmt.RoleNode)
}

// Connections is the part of *p2p.Node that lists and drops peers.
type Connections interface {
	PeerInfo() []p2p.PeerInfo
	Drop(p peer.ID, reason string) error
}

// recheckInterval bounds the time to drop a peer whose admission raced with its revocation.
const recheckInterval = 30 * time.Second

// DropRevokedPeers disconnects peers that are no longer members, until ctx ends. If a connection
// fails to close, the next pass retries it.
func (a *Admission) DropRevokedPeers(ctx context.Context, views <-chan *crdt.View, c Connections, log *slog.Logger) {
	tick := time.NewTicker(recheckInterval)
	defer tick.Stop()
	var v *crdt.View
	for {
		select {
		case <-ctx.Done():
			return
		case next, ok := <-views:
			if !ok {
				return
			}
			v = next
		case <-tick.C:
		}
		if v == nil {
			continue
		}
		for _, p := range c.PeerInfo() {
			// A peer that connected after v was made may be a member in a later view.
			if a.MayStay(v, p.ID) || a.MayStay(a.cfg.State.View(), p.ID) {
				continue
			}
			why := "its membership was revoked, or its owner removed it as a device"
			if wakeup.IsClosed(a.cfg.YieldedToTwin) {
				if !a.answeredTwin.Load() {
					continue // LeaveToTwin drops the peer after it has sent the reply
				}
				why = leftToTwin
			}
			if err := c.Drop(p.ID, why); err != nil {
				log.Warn("cannot disconnect a revoked peer yet", "peer", p.ID, "err", err)
			}
		}
	}
}

// errKeyUsedTwice is the refusal that a node sends after it has yielded to its twin.
var errKeyUsedTwice = errors.New("the host that answers is a copy with the same node key and has left the network; the original keeps running")

// leftToTwin is the reason for dropping peers after this node has yielded.
const leftToTwin = "another host keeps running with this node's key, so this host has left the network"

// answerTimeout is how long a node that yielded tries to notify its twin before it disconnects.
const answerTimeout = 5 * time.Second

// LeaveToTwin ends all connections once this node has yielded, because traffic to its key is meant
// for the twin. Admission refuses new connections.
func (a *Admission) LeaveToTwin(ctx context.Context, answerTwin func(context.Context) error, c Connections, log *slog.Logger) {
	if !wakeup.Wait(ctx, a.cfg.YieldedToTwin) {
		return
	}
	actx, cancel := context.WithTimeout(ctx, answerTimeout)
	if err := answerTwin(actx); err != nil {
		log.Warn("cannot notify the other host that runs with this node's key", "err", err)
	}
	cancel()
	a.answeredTwin.Store(true)
	for _, p := range c.PeerInfo() {
		if err := c.Drop(p.ID, leftToTwin); err != nil {
			log.Warn("cannot disconnect a peer yet", "peer", p.ID, "err", err)
		}
	}
}
