package reconcile

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// TopicHint is the gossip topic of liveness hints, without the network's prefix. Each message is
// one hint.
const TopicHint = "hint/0"

// Limits on hints. Rates are per second.
const (
	hintPeerRate, hintPeerBurst       = 100, 1000 // from one neighbour, before signatures are checked
	hintAuthorRate, hintAuthorBurst   = 5, 50     // of one author
	hintSubjectRate, hintSubjectBurst = 5, 20     // about one node
	maxHintCounters                   = 4096
)

// Gossip is the publish-subscribe transport of hints. *p2p.Node implements it.
type Gossip = statesync.Gossip

// hints sends and receives the nodes' reports on whether their peers are alive.
type hints struct {
	key    ed25519.PrivateKey
	net    stmt.NetworkID
	gossip Gossip
	view   func() *crdt.View
	now    func() time.Duration
	onHint func(live.Heard)

	mu       sync.Mutex
	seq      uint64
	windows  map[stmt.Key]replayWindow
	peers    keyedLimiter[peer.ID]
	authors  keyedLimiter[stmt.Key]
	subjects keyedLimiter[stmt.Key]
}

func newHints(key ed25519.PrivateKey, g Gossip, view func() *crdt.View, now func() time.Duration, heard func(live.Heard)) *hints {
	return &hints{
		key: key, net: view().Network(), gossip: g, view: view, now: now, onHint: heard, windows: map[stmt.Key]replayWindow{},
		peers:    newKeyedLimiter[peer.ID](hintPeerRate, hintPeerBurst, maxHintCounters),
		authors:  newKeyedLimiter[stmt.Key](hintAuthorRate, hintAuthorBurst, maxHintCounters),
		subjects: newKeyedLimiter[stmt.Key](hintSubjectRate, hintSubjectBurst, maxHintCounters),
	}
}

// publishHint signs and gossips a hint. It does nothing until this node has a node record, because
// other nodes would reject the hint.
func (h *hints) publishHint(ctx context.Context, t live.Hint) error {
	self, ok := h.view().Node(stmt.KeyOf(h.key))
	if !ok {
		return nil
	}
	h.mu.Lock()
	h.seq++
	seq := h.seq
	h.mu.Unlock()
	raw, err := stmt.SignHint(h.key, h.net, stmt.HintBody{Peer: t.Peer, Alive: t.Alive, Epoch: t.Epoch, Count: t.Count}, self.Epoch, seq)
	if err != nil {
		return fmt.Errorf("hint: %w", err)
	}
	if err := h.gossip.Publish(ctx, TopicHint, raw); err != nil {
		return fmt.Errorf("hint: %w", err)
	}
	return nil
}

// validateHint receives a hint and reports whether to forward it. Author and subject must be member
// nodes, and the hint must be new and within the rate limits.
func (h *hints) validateHint(_ context.Context, from peer.ID, raw []byte) bool {
	self := stmt.KeyOf(h.key)
	if from == PeerOf(self) {
		return true
	}
	h.mu.Lock()
	within := h.peers.spendToken(from, h.now())
	h.mu.Unlock()
	if !within {
		return false
	}
	v := h.view()
	if k, err := KeyOf(from); err != nil || !v.IsMember(k, stmt.RoleNode) {
		return false
	}
	st, body, err := stmt.PeekHint(raw, h.net)
	if err != nil || st.Author == self || !v.IsMember(st.Author, stmt.RoleNode) || !v.IsMember(body.Peer, stmt.RoleNode) {
		return false
	}
	author, ok := v.Node(st.Author)
	if !ok || st.Epoch < author.Epoch || h.isDuplicate(st) || st.CheckSignature() != nil || !h.admitHint(st, body.Peer) {
		return false
	}
	h.onHint(live.Heard{From: st.Author,
		Peer: body.Peer, Alive: body.Alive, Epoch: body.Epoch, Count: body.Count})
	return true
}

// isDuplicate reports whether a hint was received before, or is too old to know.
func (h *hints) isDuplicate(st *stmt.Statement) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.windows[st.Author]
	return !s.isNew(st.Epoch, st.Seq)
}

// admitHint records a verified hint, and reports whether it is new and within the rate limits.
func (h *hints) admitHint(st *stmt.Statement, subject stmt.Key) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.windows[st.Author]
	if !s.isNew(st.Epoch, st.Seq) {
		return false // another neighbour delivered it meanwhile
	}
	if len(h.windows) >= maxHintCounters {
		clear(h.windows) // the rate limits still apply
	}
	s.markSeen(st.Epoch, st.Seq)
	h.windows[st.Author] = s
	now := h.now()
	return h.authors.spendToken(st.Author, now) && h.subjects.spendToken(subject, now)
}

// replayWindow records the hints received from one author: its latest epoch, the highest sequence
// number, and a bitmap of the last 64 numbers. Gossip delivers hints out of order.
type replayWindow struct {
	epoch, seq, seen uint64
}

func (s *replayWindow) isNew(epoch, seq uint64) bool {
	switch {
	case epoch != s.epoch:
		return epoch > s.epoch
	case seq > s.seq:
		return true
	}
	back := s.seq - seq
	return back < 64 && s.seen&(1<<back) == 0
}

func (s *replayWindow) markSeen(epoch, seq uint64) {
	if epoch > s.epoch {
		*s = replayWindow{epoch: epoch, seq: seq, seen: 1}
		return
	}
	if seq > s.seq {
		s.seen <<= min(seq-s.seq, 64)
		s.seq = seq
	}
	s.seen |= 1 << (s.seq - seq)
}
