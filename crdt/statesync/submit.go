package statesync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Submit merges a client's statements, writes them to disk and gossips them. It returns their IDs
// in the given order. Statements that are already stored are not an error. The Replica keeps raws,
// so the caller must not modify them.
//
// Submit verifies all statements, and checks that they fit in their owners' budgets and limits, before it merges
// the first. An error names the failed statement; earlier ones may have been merged. If the error is nil,
// all are on disk.
//
// This node's own admission is merged even if its invite has expired. A member that lost its disk
// is still a member, and its peers decide whether to let it in.
func (r *Replica) Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error) {
	ids := make([]stmt.ID, len(raws))
	sts := make([]*stmt.Statement, len(raws))
	for i, raw := range raws {
		st, err := stmt.Verify(raw, r.cfg.Network)
		if err != nil {
			return nil, fmt.Errorf("submit statement %d: %w", i, err)
		}
		ids[i], sts[i] = st.ID, st
	}
	slices.SortStableFunc(sts, func(a, b *stmt.Statement) int { return crdt.CompareKinds(a.Kind, b.Kind) })
	if err := r.checkRoom(sts); err != nil {
		return nil, fmt.Errorf("submit: %w", err)
	}
	if err := r.commitStatements(ctx, sts, r.key); err != nil {
		return nil, fmt.Errorf("submit: %w", err)
	}
	return ids, nil
}

func (r *Replica) checkRoom(sts []*stmt.Statement) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.CheckRoom(sts)
}

// commitStatements applies statements, syncs them to disk and gossips the new ones. It accepts an
// expired invite for the key late.
func (r *Replica) commitStatements(ctx context.Context, sts []*stmt.Statement, late stmt.Key) error {
	now := r.cfg.Now()
	var failed error
	r.mu.Lock()
	if err := cmp.Or(r.state.CheckRounds(sts), r.state.CheckLimits(sts), r.state.CheckRivals(sts)); err != nil {
		r.mu.Unlock()
		return err
	}
	for _, st := range sts {
		at := now
		if st.Kind == stmt.KindMember {
			if m, err := stmt.MemberOf(st, r.cfg.Root); err == nil && m.Key == late {
				at = time.Time{}
			}
		}
		if err := r.applyVerified(st, at); err != nil {
			if st.Kind == stmt.KindClaim && st.Author == r.key && errors.As(err, new(*crdt.BudgetError)) {
				r.warnUnpublishable(err) // the other claims must still go out; SetClaims retries this one
				continue
			}
			if st.Kind == stmt.KindRecord && errors.Is(err, crdt.ErrQuota) {
				continue // records yield to all other statements, so a full budget must not fail the change
			}
			if st.Kind == stmt.KindOwner && st.Epoch > 0 && errors.Is(err, crdt.ErrStale) {
				continue // another writer has joined or cut off the same pages
			}
			failed = fmt.Errorf("%s statement %.8s: %w", st.Kind, st.ID, err)
			break
		}
	}
	news := r.logAccepted()
	pos, err := r.writeBacklog()
	r.mu.Unlock()
	if err == nil {
		err = r.log.syncTo(pos)
	}
	if err != nil { // other nodes must still learn that this one cannot write, and what has become of its replicas
		news = slices.DeleteFunc(news, func(st *stmt.Statement) bool { return st.Author != r.key })
	}
	r.gossipStatements(ctx, news)
	return errors.Join(err, failed)
}

// Admit checks the member statement that a connecting peer presents, including the invite's expiry.
// It merges and gossips the statement, and returns the admitted key and role. Expiry is ignored for
// a key that already has the role, and for vouched, a peer that this node's ticket names (zero for
// none). Errors wrap those of [crdt.State.Apply].
func (r *Replica) Admit(ctx context.Context, raw []byte, vouched stmt.Key) (stmt.Key, stmt.Role, error) {
	m, err := stmt.CheckMember(raw, r.cfg.Network, r.cfg.Root)
	if err != nil {
		return stmt.Key{}, "", fmt.Errorf("admit: %w", err)
	}
	if r.View().IsMember(m.Key, m.Role) {
		return m.Key, m.Role, nil
	}
	if err := r.commitStatements(ctx, []*stmt.Statement{m.Statement}, vouched); err != nil {
		return stmt.Key{}, "", fmt.Errorf("admit: %w", err)
	}
	if !r.View().IsMember(m.Key, m.Role) {
		return stmt.Key{}, "", fmt.Errorf("admit: %w: %s", crdt.ErrNotMember, m.Key)
	}
	return m.Key, m.Role, nil
}

// mergeFromPeer applies a peer's statements and appends the new ones to the log, for a later group
// sync. news are the accepted statements, including pending ones that they released. err is the
// first error that is not transient. An error does not stop the other statements; each refusal is
// reported with the peer's ID.
func (r *Replica) mergeFromPeer(from peer.ID, raws [][]byte, now time.Time) (news []*stmt.Statement, err error) {
	var refused [numReasons]error
	note := func(e error) {
		if e == nil {
			return
		}
		reason := reasonOf(e)
		r.stats.refusals[reason].Add(1)
		if refused[reason] == nil {
			refused[reason] = e
		}
		if err == nil && !crdt.Transient(e) {
			err = e
		}
	}
	sts := make([]*stmt.Statement, 0, len(raws))
	for _, raw := range raws {
		// Copy, or the state would keep the whole message alive.
		st, perr := stmt.Peek(slices.Clone(raw), r.cfg.Network)
		note(perr)
		if perr == nil {
			sts = append(sts, st)
		}
	}
	r.mu.Lock()
	sts = slices.DeleteFunc(sts, func(st *stmt.Statement) bool {
		news, serr := r.state.IsNew(st)
		note(serr)
		if !news {
			r.observeOwn(st, serr)
		}
		return !news
	})
	r.mu.Unlock()
	// Signatures are most of the work, so check them without the lock.
	sts = slices.DeleteFunc(sts, func(st *stmt.Statement) bool {
		serr := st.CheckSignature()
		note(serr)
		return serr != nil
	})
	r.mu.Lock()
	for _, st := range sts {
		note(r.applyVerified(st, now))
	}
	news = r.logAccepted()
	r.mu.Unlock()
	for reason, rerr := range refused {
		if rerr != nil {
			r.reportRefusal(from, Reason(reason), rerr)
		}
	}
	return news, err
}

// applyVerified applies one statement whose signature was checked. The caller holds mu.
func (r *Replica) applyVerified(st *stmt.Statement, now time.Time) error {
	err := r.state.ApplyTrusted(st, nil, now)
	r.observeOwn(st, err)
	return err
}
