package statesync

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/internal/state"
	"github.com/formthefog/formation/crdt/stmt"
)

// Usage is [state.Local.Usage].
func (r *Replica) Usage(key stmt.Key) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Usage(key)
}

func (r *Replica) checkRoom(sts []*stmt.Statement) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.CheckRoom(sts)
}

// SetBudget gives a member another budget, or none with 0. The root thereby admits the member itself,
// with the roles, quota and operator that it has. The error is a *state.BudgetError if the member's
// statements would not fit, because nodes would drop some. This node must have the root key.
func (r *Replica) SetBudget(ctx context.Context, key stmt.Key, budget uint64) error {
	if r.cfg.RootKey == nil {
		return errNoRoot
	}
	if used := r.Usage(key); budget != 0 && used > budget {
		return &state.BudgetError{Member: key, Needed: used, Budget: budget}
	}
	v, held := r.View(), r.rootAdmissions(key)
	roles := slices.Concat(v.Roles(key), slices.Collect(maps.Keys(held)))
	if len(roles) == 0 {
		return fmt.Errorf("%w: %s", state.ErrNotMember, key)
	}
	var raws [][]byte
	for _, role := range slices.Compact(slices.Sorted(slices.Values(roles))) {
		m := stmt.MemberBody{Key: key, Role: role, Budget: budget}
		switch {
		case role == stmt.RoleNode:
			m.Operator = v.OperatorOf(key)
		case held[role].Ended:
			m.Ended, m.Quota = true, stmt.Nothing
		default:
			m.Quota, _ = v.Quota(key)
		}
		raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m, nil, held[role].Epoch, held[role].Seq+1)
		if err != nil {
			return err
		}
		raws = append(raws, raw)
	}
	_, err := r.Submit(ctx, raws...)
	return err
}
