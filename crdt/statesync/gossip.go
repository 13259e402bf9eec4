package statesync

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Gossip is the pubsub that a Replica needs; p2p.Node implements it. The implementation adds the
// network's prefix to topic names.
type Gossip interface {
	Publish(ctx context.Context, topic string, msg []byte) error
	// Subscribe passes each message of a peer to validate, and forwards the message only if
	// validate returns true. Subscribe returns at once; the subscription ends with ctx.
	Subscribe(ctx context.Context, topic string, validate func(ctx context.Context, from peer.ID, msg []byte) bool) error
}

// Streams is the stream transport that a Replica needs. Protocol names have no network prefix.
type Streams interface {
	Peers() []peer.ID
	Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error)
	Handle(proto string, h func(ctx context.Context, from peer.ID, c net.Conn))
}

// Limits of gossip.
const (
	// MaxGossip is the largest gossip message in bytes.
	MaxGossip       = 64 << 10
	gossipBatch     = 48 << 10
	maxGossipStmts  = 64
	peerRate        = 1000 // messages per second from one neighbour
	peerBurst       = 4000
	stmtRate        = 2000 // statements per second from one neighbour
	stmtBurst       = 10000
	pairRate        = 100 // statements per second by one author from one neighbour
	pairBurst       = 1000
	authorRate      = 50 // statements per second by one author that this node forwards
	authorBurst     = 500
	maxRateCounters = 4096
)

// stateTopic carries all statements. docs/reference/wire.md allows for more shards, and this version has one.
const stateTopic = "state/0"

// gossipMsg is a gossip message: raw statements.
type gossipMsg struct {
	Raws [][]byte `cbor:"r"`
}

func encodeGossip(raws [][]byte) ([]byte, error) { return stmt.Marshal(gossipMsg{raws}) }

// decodeGossip returns copies of the statements in a message.
func decodeGossip(msg []byte) ([][]byte, error) {
	if len(msg) > MaxGossip {
		return nil, fmt.Errorf("%w: gossip message of %d bytes", stmt.ErrTooLarge, len(msg))
	}
	if len(msg) == 0 || msg[0]>>5 != 5 {
		return nil, fmt.Errorf("%w: gossip message is not a map", stmt.ErrShape)
	}
	var m gossipMsg
	if err := stmt.Unmarshal(msg, &m); err != nil {
		return nil, err
	}
	if len(m.Raws) == 0 || len(m.Raws) > maxGossipStmts {
		return nil, fmt.Errorf("%w: gossip message of %d statements", stmt.ErrShape, len(m.Raws))
	}
	return m.Raws, nil
}

// batchStatements splits statements into gossip messages, and keeps their order.
func batchStatements(sts []*stmt.Statement) (batches [][][]byte) {
	size := 0
	for _, st := range sts {
		n := len(batches)
		if n == 0 || size+len(st.Raw) > gossipBatch || len(batches[n-1]) == maxGossipStmts {
			batches = append(batches, nil)
			size = 0
			n++
		}
		batches[n-1] = append(batches[n-1], st.Raw)
		size += len(st.Raw) + 4
	}
	return batches
}

// receiveGossip merges a member's gossip message and reports whether to forward it. It does so only
// if every statement is acceptable and at least one is new.
func (r *Replica) receiveGossip(_ context.Context, from peer.ID, msg []byte) bool {
	if from == r.self {
		return true // this node published it, so the state has it
	}
	now := r.cfg.Now()
	if !r.limits.messages.allow(from, 1, now) {
		r.countRefusal(from, RefusedRate, errRate)
		return false
	}
	if !r.isPeer(from) {
		r.countRefusal(from, RefusedSender, crdt.ErrNotMember)
		return false
	}
	raws, err := decodeGossip(msg)
	if err != nil {
		r.countRefusal(from, reasonOf(err), err)
		return false
	}
	within := r.withinRates(from, raws, now)
	if len(within) < len(raws) {
		r.countRefusal(from, RefusedRate, fmt.Errorf("%w: %d statements", errRate, len(raws)-len(within)))
	}
	news, err := r.mergeFromPeer(from, within, now)
	if err != nil {
		return false
	}
	for _, st := range news {
		if !r.limits.forwards.allow(st.Author, 1, now) {
			return false // stored, but over the author's forwarding rate
		}
	}
	return len(news) > 0 && len(within) == len(raws)
}

// withinRates drops the statements that exceed the rate limits. Signatures are not checked yet, so
// the author may be forged. The author's limit is therefore per neighbour: one neighbour cannot use
// up the limit for the others.
func (r *Replica) withinRates(from peer.ID, raws [][]byte, now time.Time) [][]byte {
	if !r.limits.statements.allow(from, len(raws), now) {
		return nil
	}
	out := make([][]byte, 0, len(raws))
	for _, raw := range raws {
		st, err := stmt.Peek(raw, r.cfg.Network)
		// mergeFromPeer reports statements that cannot be decoded.
		if err != nil || r.limits.pairs.allow(peerAuthor{from, st.Author}, 1, now) {
			out = append(out, raw)
		}
	}
	return out
}

// gossipStatements only logs failures, because anti-entropy delivers what gossip loses.
func (r *Replica) gossipStatements(ctx context.Context, sts []*stmt.Statement) {
	if r.cfg.Gossip == nil || len(sts) == 0 {
		return
	}
	for _, raws := range batchStatements(sts) {
		msg, err := encodeGossip(raws)
		if err == nil {
			err = r.cfg.Gossip.Publish(ctx, stateTopic, msg)
		}
		if err != nil {
			r.cfg.Logger.Debug("gossip", "topic", stateTopic, "err", err)
		}
	}
}
