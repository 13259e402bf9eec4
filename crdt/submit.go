package crdt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Submit merges a client's statements, writes them to disk and gossips them. It returns their IDs
// in the given order. Statements that are already stored are not an error. The Replica keeps raws,
// so the caller must not modify them.
//
// Submit verifies all statements before it merges the first. An error names the failed statement;
// earlier ones may have been merged. If the error is nil, all are on disk.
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
	slices.SortStableFunc(sts, func(a, b *stmt.Statement) int { return CompareKinds(a.Kind, b.Kind) })
	if err := r.commitStatements(ctx, sts, r.key); err != nil {
		return nil, fmt.Errorf("submit: %w", err)
	}
	return ids, nil
}

// commitStatements applies statements, syncs them to disk and gossips the new ones. It accepts an
// expired invite for the key late.
func (r *Replica) commitStatements(ctx context.Context, sts []*stmt.Statement, late stmt.Key) error {
	now := r.cfg.Now()
	var failed error
	r.mu.Lock()
	for _, st := range sts {
		at := now
		if st.Kind == stmt.KindMember {
			if m, err := stmt.MemberOf(st, r.cfg.Root); err == nil && m.Key == late {
				at = time.Time{}
			}
		}
		if err := r.applyVerified(st, at); err != nil {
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
	if err != nil {
		return errors.Join(err, failed)
	}
	r.gossipStatements(ctx, news)
	return failed
}

// gossipStatements only logs failures, because anti-entropy delivers what gossip loses.
func (r *Replica) gossipStatements(ctx context.Context, sts []*stmt.Statement) {
	if r.cfg.Gossip == nil || len(sts) == 0 {
		return
	}
	for topic, msgs := range batchByTopic(sts) {
		for _, raws := range msgs {
			msg, err := encodeGossip(raws)
			if err == nil {
				err = r.cfg.Gossip.Publish(ctx, topic, msg)
			}
			if err != nil {
				r.cfg.Logger.Debug("gossip", "topic", topic, "err", err)
			}
		}
	}
}

// Admit checks the member statement that a connecting peer presents, including the invite's expiry.
// It merges and gossips the statement, and returns the admitted key and role. Expiry is ignored for
// a key that already has the role, and for vouched, a peer that this node's ticket names (zero for
// none). Errors wrap those of [state.State.Apply].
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
		return stmt.Key{}, "", fmt.Errorf("admit: %w: %s", ErrNotMember, m.Key)
	}
	return m.Key, m.Role, nil
}
