package crdt

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p/panics"
)

// loadEpoch reads the last boot epoch from disk, or 0 at the first start.
func (o *Publisher) load(fsys fileSystem) error {
	b, err := readSmall(fsys, epochName, 64)
	if err != nil {
		return fmt.Errorf("read epoch: %w", err)
	}
	text := strings.TrimSpace(string(b))
	if text == "" {
		return nil
	}
	// A damaged file must not stop the node. The log has the published registers. If the log is
	// gone too, a non-zero epoch shows that state was lost, and peers supply the real epoch.
	if o.stored, err = strconv.ParseUint(text, 10, 64); err != nil || o.stored == 0 {
		o.stored = 1
	}
	return nil
}

// bootEpoch returns this run's epoch. When needed, it first chooses and persists one above every
// epoch that this disk or any peer is known to have. The caller holds mu.
func (r *Replica) bootEpoch() (uint64, error) {
	o := &r.own
	if o.epoch > 0 && o.epoch > o.seen {
		return o.epoch, nil
	}
	next := o.nextEpoch(r.state, r.key)
	err := writeAtomic(r.fsys, epochName, func(w io.Writer) error {
		_, err := io.WriteString(w, strconv.FormatUint(next, 10)+"\n")
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("persist boot epoch: %w", err)
	}
	o.beginEpoch(next)
	return next, nil
}

// observeOwn checks a statement by this node's key that came from outside. If it shows that an
// earlier run got further than the disk recorded, this run takes a higher epoch and publishes
// everything again. It also logs signs of a twin. The caller holds mu.
func (r *Replica) observeOwn(st *stmt.Statement, err error) {
	signs, gone := r.own.run.signs, r.own.run.gaveWay
	if r.own.Observe(r.state, r.key, st, err) {
		r.requestRepublish()
	}
	if r.own.run.signs != signs {
		r.twinSeen = r.cfg.Boot()
		what := "another machine runs with this node's key; this one continues"
		if r.own.run.gaveWay {
			what = "another machine runs with this node's key and continues; this one makes no more decisions"
		}
		r.cfg.Logger.Error(what, "address", r.own.run.Twin)
	}
	if r.own.run.gaveWay && !gone {
		close(r.gaveWay)
	}
}

func (r *Replica) requestRepublish() {
	select {
	case r.republish <- struct{}{}:
	default:
	}
}

// mayDecide reports whether this node may act on the state that peers had at began: see
// [state.Publisher.MayDecide].
func (r *Replica) mayDecide(began time.Duration, alone bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ok, news := r.own.MayDecide(began, r.cfg.Boot(), alone)
	if news {
		r.requestRepublish()
	}
	return ok
}

// awaitsTwinAnswer reports whether a session now would help to find out if a twin is alive.
func (r *Replica) awaitsTwinAnswer() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.own.AwaitsAnswer(r.cfg.Boot())
}

// takeUrgent reports, once, that this node has just asked a possible twin or answered one.
func (r *Replica) takeUrgent() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	hurry := r.own.run.urgent
	r.own.run.urgent = false
	return hurry
}

// mayHaveTwin reports whether this run has replaced another run's record, has not begun to decide,
// and knows other nodes that could tell whether that run is alive.
func (r *Replica) mayHaveTwin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &r.own.run
	return o.Run != 0 && o.Over != 0 && o.Since == 0 && r.state.knowsOtherNodes(r.key)
}

// GaveWay is closed when a twin continues with this node's key. From then on this node publishes
// nothing, and must decide nothing.
func (r *Replica) GaveWay() <-chan struct{} { return r.gaveWay }

// Twin returns the address of another host that runs with this node's key, as in Node.Twin. It is
// empty if there was no sign of one in the last 15 minutes.
func (r *Replica) Twin() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.own.run.Twin
}

// expireTwin stops reporting a twin that has given no sign for twinReportTime.
func (r *Replica) expireTwin() {
	r.mu.Lock()
	old := r.cfg.Boot()-r.twinSeen > twinReportTime
	r.mu.Unlock()
	if old {
		r.ForgetTwin()
	}
}

// ForgetTwin stops reporting a twin. Call it on the host that continues, once the other host has
// its own key. A new sign of a twin is reported again.
func (r *Replica) ForgetTwin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if o := &r.own.run; o.Twin != "" && !o.gaveWay {
		o.Twin = ""
		r.requestRepublish()
	}
}

// signOwn signs one of this node's registers with the next seq. The caller holds mu.
func (r *Replica) signOwn(kind stmt.Kind, body []byte) (*stmt.Statement, error) {
	epoch, err := r.bootEpoch()
	if err != nil {
		return nil, err
	}
	r.own.seq++
	return stmt.Make(r.cfg.Key, stmt.Statement{
		Kind: kind, Network: r.cfg.Network, Epoch: epoch, Seq: r.own.seq,
		Time: r.cfg.Now().Unix(), Body: body,
	})
}

// SetNode publishes this node's record, unless it is unchanged. It ignores Key, Operator, Epoch and
// Seq. If the record is too large, SetNode drops the last holds, then the last addresses, then the
// longest labels. When it returns nil, the record is on disk and has been gossiped. Errors wrap
// ErrNotMember until the node is admitted.
func (r *Replica) SetNode(ctx context.Context, n Node) error {
	if _, err := EncodeNode(n, Version{}, runInfo{}); err != nil {
		return fmt.Errorf("set node: %w", err)
	}
	n = n.clone()
	if err := r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		r.own.node = &n
		return r.own.SignNodeChange(r.state, r.key, r.signOwn)
	}); err != nil {
		return fmt.Errorf("set node: %w", err)
	}
	return nil
}

// SetClaims publishes the full set of this node's claims. It signs the changed claims, and a
// tombstone for each missing one. It ignores Node, Epoch and Seq, and fills a zero Owner from the
// spec.
//
// It skips claims on deleted instances, and claims without an Owner on unknown instances. It also
// skips, with a warning, a claim that is over MaxClaim or has an invalid slot, so that one bad
// claim does not silence the node. When it returns nil, the set is on disk and has been gossiped.
// Errors wrap ErrNotMember until the node is admitted.
func (r *Replica) SetClaims(ctx context.Context, claims []Claim) error {
	if err := r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		r.own.claims = slices.Clone(claims)
		if r.own.claims == nil {
			r.own.claims = []Claim{}
		}
		return r.signClaimChanges()
	}); err != nil {
		return fmt.Errorf("set claims: %w", err)
	}
	return nil
}

// pruneTombstones calls [state.Publisher.PruneTombstones] and commits the result.
func (r *Replica) pruneTombstones(ctx context.Context) error {
	return r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		sts, unfit, err := r.own.PruneTombstones(r.state, r.key, r.signOwn)
		if unfit != nil {
			r.warnUnpublishable(unfit)
		}
		return sts, err
	})
}

// republishOwn publishes all registers again, after a higher epoch of this node has appeared.
func (r *Replica) republishOwn(ctx context.Context) error {
	return r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		var out []*stmt.Statement
		if r.own.node != nil {
			sts, err := r.own.SignNodeChange(r.state, r.key, r.signOwn)
			if err != nil {
				return nil, err
			}
			out = sts
		}
		if r.own.claims != nil {
			sts, err := r.signClaimChanges()
			if err != nil {
				return nil, err
			}
			out = append(out, sts...)
		}
		return out, nil
	})
}

// AnswerTwin tells the twin that continues about this host, which gave way, unless the twin knows
// already. It returns when each peer has the answer or has failed to receive it.
func (r *Replica) AnswerTwin(ctx context.Context) error {
	said := false
	err := r.commitOwn(ctx, func() ([]*stmt.Statement, error) {
		sts, err := r.own.SignTwinAnswer(r.state, r.key, r.signOwn)
		said = len(sts) > 0
		return sts, err
	})
	if err != nil || !said || r.cfg.Streams == nil {
		return err
	}
	var sessions errgroup.Group // gossip is not enough: its streams may lead to the twin
	for _, p := range r.cfg.Streams.Peers() {
		sessions.Go(panics.Contained(panics.Stream, func() error { return r.deliverAnswer(ctx, p) }))
	}
	return sessions.Wait()
}

// How deliverAnswer retries.
const (
	answerRetry    = 100 * time.Millisecond
	answerAttempts = 3
)

// deliverAnswer runs a new session with p. It first waits for a running session to end, because
// that session carries only the statements that this node had when it began.
func (r *Replica) deliverAnswer(ctx context.Context, p peer.ID) error {
	for failures := 0; ; {
		began, err := r.trySession(ctx, p)
		if err != nil {
			r.recordFailure(p, err)
			failures++
		}
		if began && err == nil || failures == answerAttempts {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(answerRetry):
		}
	}
}

// trySession synchronises with p, unless no session slot is free.
func (r *Replica) trySession(ctx context.Context, p peer.ID) (began bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := r.outgoing.acquire(p, maxNewPeerSessions, cancel)
	if d == nil {
		return false, nil
	}
	defer r.outgoing.release(d)
	return true, r.syncWith(ctx, p, d)
}

// updateOwn is like commitOwn, but returns ErrGaveWay if this node gave way.
func (r *Replica) updateOwn(ctx context.Context, changes func() ([]*stmt.Statement, error)) error {
	return r.commitOwn(ctx, func() ([]*stmt.Statement, error) {
		if r.own.run.gaveWay {
			return nil, ErrGaveWay
		}
		return changes()
	})
}

// commitOwn calls changes with mu held, and commits the statements that it returns.
func (r *Replica) commitOwn(ctx context.Context, changes func() ([]*stmt.Statement, error)) error {
	r.ownMu.Lock() // commits must happen in the order of signing
	defer r.ownMu.Unlock()
	r.mu.Lock()
	err := r.state.checkRole(r.key, stmt.KindNode)
	var sts []*stmt.Statement
	if err == nil {
		sts, err = changes()
	}
	r.mu.Unlock()
	if err != nil {
		return err
	}
	err = r.commitStatements(ctx, sts, stmt.Key{})
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(sts) > 0 && r.own.run.Twin != "" && r.cfg.Boot()-r.twinSeen < twinSessionTime {
		r.own.run.urgent = true
	}
	return err
}

// signClaimChanges signs the changed claims, and warns about unpublishable ones. The caller holds
// mu.
func (r *Replica) signClaimChanges() ([]*stmt.Statement, error) {
	sts, bad, err := r.own.SignClaimChanges(r.state, r.key, r.signOwn, false)
	r.warnUnpublishable(bad)
	return sts, err
}

// warnUnpublishable logs err unless it has not changed. The caller holds mu.
func (r *Replica) warnUnpublishable(err error) {
	text := fmt.Sprint(err)
	if err != nil && text != r.own.bad {
		r.cfg.Logger.Warn("some claims cannot be published", "err", err)
	}
	r.own.bad = text
}

var errNoRoot = errors.New("crdt: this node does not hold the network's root key")

// signMember signs a member statement with the root key and commits it.
func (r *Replica) signMember(ctx context.Context, m stmt.MemberBody, epoch, seq uint64) error {
	if len(r.cfg.RootKey) != ed25519.PrivateKeySize {
		return fmt.Errorf("%s: %w", m.Key, errNoRoot)
	}
	raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m, nil, epoch, seq)
	if err != nil {
		return err
	}
	_, err = r.Submit(ctx, raw)
	return err
}

// AdmitMember admits key to role, unless it has the role. This node must have the root key.
func (r *Replica) AdmitMember(ctx context.Context, key stmt.Key, role stmt.Role) error {
	v := r.View()
	if v.Open() || slices.Contains(v.Roles(key), role) {
		return nil
	}
	return r.signMember(ctx, stmt.MemberBody{Key: key, Role: role}, 0, 0)
}

// RevokeMember revokes key permanently. This node must have the root key.
func (r *Replica) RevokeMember(ctx context.Context, key stmt.Key) error {
	return r.signMember(ctx, stmt.MemberBody{Key: key, Revoked: true}, 0, 0)
}

// RevokeNode permanently revokes only the node role of key. This node must have the root key.
func (r *Replica) RevokeNode(ctx context.Context, key stmt.Key) error {
	return r.signMember(ctx, stmt.MemberBody{Key: key, Role: stmt.RoleNode, Revoked: true}, 0, 0)
}

// NameOperator sets a node's operator; zero means none. The latest statement wins. This node must
// have the root key.
func (r *Replica) NameOperator(ctx context.Context, node, operator stmt.Key) error {
	if r.View().OperatorOf(node) == operator {
		return nil
	}
	var epoch, seq uint64
	r.mu.Lock()
	if a := r.state.members.admitted[node][admitKey{role: stmt.RoleNode}]; a != nil {
		epoch, seq = a.epoch, a.seq
	}
	r.mu.Unlock()
	return r.signMember(ctx, stmt.MemberBody{Key: node, Role: stmt.RoleNode, Operator: operator}, epoch, seq+1)
}

// SetAnyOwner sets whether every key is an owner. It does nothing if the setting is unchanged. This
// node must have the root key.
func (r *Replica) SetAnyOwner(ctx context.Context, on bool) error {
	v := r.View()
	if v.Open() || v.AnyOwner() == on {
		return nil
	}
	r.mu.Lock()
	seq := r.state.members.wildcard.seq + 1
	r.mu.Unlock()
	return r.signMember(ctx, stmt.MemberBody{Role: stmt.RoleOwner, AnyOwner: true, Revoked: !on}, 1, seq)
}
