package statesync

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// loadEpoch reads the last boot epoch from disk, or 0 at the first start.
func loadEpoch(fsys fileSystem) (uint64, error) {
	b, err := readSmall(fsys, epochName, 64)
	if err != nil {
		return 0, fmt.Errorf("read epoch: %w", err)
	}
	text := strings.TrimSpace(string(b))
	if text == "" {
		return 0, nil
	}
	// A damaged file must not stop the node. The log has the published registers. If the log is
	// gone too, a non-zero epoch shows that state was lost, and peers supply the real epoch.
	if epoch, err := strconv.ParseUint(text, 10, 64); err == nil && epoch > 0 {
		return epoch, nil
	}
	return 1, nil
}

// saveEpoch persists a new boot epoch.
func (r *Replica) saveEpoch(epoch uint64) error {
	if err := replaceFile(r.fsys, epochName, fmt.Appendf(nil, "%d\n", epoch)); err != nil {
		return fmt.Errorf("persist boot epoch: %w", err)
	}
	return nil
}

// observeOwn checks a statement by this node's key that came from outside. If it shows that an
// earlier run got further than the disk recorded, this run takes a higher epoch and publishes
// everything again. It also logs signs of a twin. The caller holds mu.
func (r *Replica) observeOwn(st *stmt.Statement, err error) {
	signs, gone := r.own.Status.TwinSigns, r.own.Status.YieldedToTwin
	if r.own.Observe(r.state.State, r.key, st, err) {
		wakeup.Send(r.republish)
	}
	if r.own.Status.TwinSigns != signs {
		r.twinSeen = r.cfg.Boot()
		what := "another host runs with this node's key; this host keeps running"
		if r.own.Status.YieldedToTwin {
			what = "another host keeps running with this node's key; this host makes no more decisions"
		}
		r.cfg.Logger.Error(what, "address", r.own.Status.Twin)
	}
	if r.own.Status.YieldedToTwin && !gone {
		close(r.yieldedToTwin)
	}
}

// signOwn signs one of this node's registers with the next seq. The caller holds mu.
func (r *Replica) signOwn(kind stmt.Kind, body []byte) (*stmt.Statement, error) {
	v, err := r.own.NextVersion(r.state.State, r.key, r.saveEpoch)
	if err != nil {
		return nil, err
	}
	return stmt.Make(r.cfg.Key, stmt.Statement{
		Kind: kind, Network: r.cfg.Network, Epoch: v.Epoch, Seq: v.Seq,
		Time: r.cfg.Now().Unix(), Body: body,
	})
}

// SetNode publishes this node's record, unless it is unchanged. It ignores Key, Operator, Epoch and
// Seq. If the record is too large, SetNode drops the last holds, then the last addresses, then the
// longest labels. When it returns nil, the record is on disk and has been gossiped. Errors wrap
// ErrNotMember until the node is admitted.
func (r *Replica) SetNode(ctx context.Context, n crdt.Node) error {
	if _, err := crdt.EncodeNode(n, crdt.Version{}); err != nil {
		return fmt.Errorf("set node: %w", err)
	}
	if err := r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		r.own.SetNode(n)
		return r.own.SignNodeChange(r.state.State, r.key, r.signOwn)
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
func (r *Replica) SetClaims(ctx context.Context, claims []crdt.Claim) error {
	if err := r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		r.own.Claims = append([]crdt.Claim{}, claims...)
		return r.signClaimChanges()
	}); err != nil {
		return fmt.Errorf("set claims: %w", err)
	}
	return nil
}

// pruneTombstones calls [crdt.Publisher.PruneTombstones] and commits the result.
func (r *Replica) pruneTombstones(ctx context.Context) error {
	return r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		sts, unfit, err := r.own.PruneTombstones(r.state.State, r.key, r.signOwn)
		if unfit != nil {
			r.warnUnpublishable(unfit)
		}
		return sts, err
	})
}

// republishOwn publishes all registers again, after a higher epoch of this node has appeared.
func (r *Replica) republishOwn(ctx context.Context) error {
	return r.updateOwn(ctx, func() ([]*stmt.Statement, error) {
		out, err := r.own.SignNodeChange(r.state.State, r.key, r.signOwn)
		if err != nil || r.own.Claims == nil {
			return out, err
		}
		claims, err := r.signClaimChanges()
		return append(out, claims...), err
	})
}

// updateOwn is like commitOwn, but returns ErrGaveWay if this node gave way.
func (r *Replica) updateOwn(ctx context.Context, changes func() ([]*stmt.Statement, error)) error {
	return r.commitOwn(ctx, func() ([]*stmt.Statement, error) {
		if r.own.Status.YieldedToTwin {
			return nil, crdt.ErrGaveWay
		}
		return changes()
	})
}

// commitOwn calls changes with mu held, and commits the statements that it returns.
func (r *Replica) commitOwn(ctx context.Context, changes func() ([]*stmt.Statement, error)) error {
	r.ownMu.Lock() // commits must happen in the order of signing
	defer r.ownMu.Unlock()
	r.mu.Lock()
	err := r.state.CheckNodeRole(r.key)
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
	if len(sts) > 0 && r.own.Status.Twin != "" && r.cfg.Boot()-r.twinSeen < twinSessionTime {
		r.own.Status.Urgent = true
	}
	return err
}

// signClaimChanges signs the changed claims, and warns about unpublishable ones. The caller holds
// mu.
func (r *Replica) signClaimChanges() ([]*stmt.Statement, error) {
	sts, bad, err := r.own.SignClaimChanges(r.state.State, r.key, r.signOwn, false)
	r.warnUnpublishable(bad)
	return sts, err
}

// warnUnpublishable logs err unless it has not changed. The caller holds mu.
func (r *Replica) warnUnpublishable(err error) {
	text := fmt.Sprint(err)
	if err != nil && text != r.unpublishable {
		r.cfg.Logger.Warn("some claims cannot be published", "err", err)
	}
	r.unpublishable = text
}
