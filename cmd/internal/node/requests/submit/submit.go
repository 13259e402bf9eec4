// Package submit accepts the statements that reach a node through its API.
//
// Guarantees: only an owner's own key, on the unix socket, becomes an operator.
package submit

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Submitter passes statements from the API to the state, which validates them. It also makes an
// owner who uses the unix socket an operator of this node, and admits that owner if it can.
type Submitter struct {
	cfg Config
}

// Config has the dependencies of a Submitter.
type Config struct {
	State    *statesync.Replica
	Identity *identity.Identity
	Terms    *terms.Terms
	Now      func() time.Time
	Logger   *slog.Logger
}

// New returns a Submitter, which implements api.State.
func New(c Config) *Submitter { return &Submitter{c} }

// View returns the present state.
func (s *Submitter) View() *crdt.View { return s.cfg.State.View() }

// Watch sends each new view until ctx ends.
func (s *Submitter) Watch(ctx context.Context) <-chan *crdt.View { return s.cfg.State.Watch(ctx) }

// Submit merges owners' statements. Errors are Problems.
func (s *Submitter) Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error) {
	onSocket := api.CallerOf(ctx).Local || api.CallerOf(ctx).Limited
	keep := make([][]byte, 0, len(raws))
	for i, raw := range raws {
		st, err := stmt.Verify(raw, s.cfg.Identity.Network())
		if err != nil {
			return nil, Problem(err)
		}
		if st.Kind == stmt.KindSession && onSocket {
			if err := s.adoptSessionOwner(ctx, st); err != nil {
				return nil, err
			}
			continue
		}
		keep = append(keep, raw)
		switch st.Kind {
		case stmt.KindOwner, stmt.KindSpec, stmt.KindSecret, stmt.KindVouch, stmt.KindPublish, stmt.KindRecord, stmt.KindSealed:
			if err := s.checkAuthor(crdt.OwnerOf(st), st.Author); err != nil {
				return nil, err
			}
			if onSocket && crdt.OwnerOf(st) == st.Author { // a delegate never becomes an operator
				if err := s.adoptOperator(ctx, st.Author); err != nil {
					return nil, err
				}
			}
		case stmt.KindMember, stmt.KindBase:
		default:
			return nil, api.Problemf(api.ExitNotAllowed, "statement %d: the API does not accept %s statements", i, st.Kind)
		}
	}
	ids, err := s.cfg.State.Submit(ctx, keep...)
	if err != nil {
		return nil, Problem(err)
	}
	return ids, nil
}

// checkAuthor returns a Problem for a removed owner or a removed device. The state would store
// their statements, or refuse them without a helpful reason.
func (s *Submitter) checkAuthor(owner, author stmt.Key) error {
	switch v := s.View(); {
	case v.Revoked(owner) && !v.OwnerAllowed(owner):
		return api.Problemf(api.ExitNotAllowed, "owner %s was removed from this network", owner).
			WithHint("to readmit it, run this on a node that has the root key: form member add " + owner.String())
	case owner != author && s.cfg.State.RemovedDevice(owner, author):
		return api.Problemf(api.ExitNotAllowed, "%s was a device of owner %s, who has removed it", author, owner).
			WithHint("the owner can add a new key: form key device add, form key delegate")
	}
	return nil
}

// adoptSessionOwner makes the signer of a session from the unix socket an operator. The session
// must be for the owner's own key, because one from another connection proves nothing here. The
// session is not stored.
func (s *Submitter) adoptSessionOwner(ctx context.Context, st *stmt.Statement) error {
	by, owner, _, err := stmt.CheckSession(st.Raw, s.cfg.Identity.Network(), st.Author, s.cfg.Identity.NodeKey(), s.cfg.Now())
	if err != nil {
		return Problem(err)
	}
	if by != owner {
		return api.Problemf(api.ExitNotAllowed, "%s is a device of %s, and a device cannot be the operator of a node", by, owner)
	}
	if err := s.checkAuthor(owner, by); err != nil {
		return err
	}
	return s.adoptOperator(ctx, owner)
}

// OwnerOfKey returns the owner of a present or revoked limited key, and any other key itself. An owner can
// list a key without its consent, so a key that is an owner too is limited only by an operator's scopes.
func (s *Submitter) OwnerOfKey(key stmt.Key) stmt.Key {
	v, operators := s.View(), s.cfg.Terms.Operators()
	if slices.Contains(operators, key) {
		return key
	}
	for _, owner := range operators {
		if d, _ := v.Device(owner, key); d.May != "" {
			return owner
		}
	}
	owners := append(operators, v.Members()...)
	for _, spec := range v.Instances() { // some networks admit every owner, and list none
		owners = append(owners, spec.Owner)
	}
	if slices.Contains(owners, key) || key == v.Root() {
		return key
	}
	for _, owner := range owners {
		if _, listed := v.Device(owner, key); listed || s.cfg.State.RemovedDevice(owner, key) {
			return owner
		}
	}
	return key
}

// adoptOperator makes an owner an operator of this node and a member of its network.
func (s *Submitter) adoptOperator(ctx context.Context, owner stmt.Key) error {
	if actsFor := s.OwnerOfKey(owner); actsFor != owner {
		return api.Problemf(api.ExitNotAllowed, "%s is a limited key of %s, so it cannot become this node's operator", owner, actsFor).WithCode(codes.LimitedKey).
			WithHint("to act for that owner, set FORM_OWNER=" + actsFor.String() + "; to make the key an operator, start formd with --operator " + owner.String())
	}
	if api.CallerOf(ctx).Limited { // it only passes an owner's statement on
		return nil
	}
	if err := s.cfg.Terms.AddOperator(owner); err != nil {
		return err
	}
	v := s.View()
	if v.OwnerAllowed(owner) || v.Revoked(owner) {
		return nil
	}
	raw, err := s.cfg.Identity.SignMember(owner, stmt.RoleOwner, s.cfg.Now())
	if err != nil {
		return err
	}
	if _, err := s.cfg.State.Submit(ctx, raw); err != nil {
		return Problem(err)
	}
	s.cfg.Logger.Info("admitted the operator's key as an owner", "owner", owner)
	return nil
}

const deleteInstancesHint = "delete instances that you no longer need: form ls, form rm"

// Problem gives an error of the state its exit code and hint.
func Problem(err error) error {
	var p *api.Problem
	var over *crdt.BudgetError
	var limit crdt.LimitError
	switch {
	case errors.As(err, &p):
		return p
	case errors.As(err, &limit):
		p = api.Problemf(api.ExitUsage, "%v", limit).WithCode(codes.LimitReached)
		if limit.DeletingInstancesHelps() {
			return p.WithHint(deleteInstancesHint)
		}
		return p.WithHint("reuse one of them, or use another key")
	case errors.As(err, &over):
		return budgetProblem(over)
	case errors.Is(err, crdt.ErrNotMember), errors.Is(err, stmt.ErrAuthority):
		return api.Problemf(api.ExitNotAllowed, "%v", err).
			WithHint("the owner must be a member: use a ticket (form net invite), or a node's own unix socket")
	case errors.Is(err, stmt.ErrSignature), errors.Is(err, stmt.ErrExpired):
		return api.Problemf(api.ExitNotAllowed, "%v", err)
	case errors.Is(err, crdt.ErrNotFound):
		return api.Problemf(api.ExitNotFound, "%v", err)
	case errors.Is(err, stmt.ErrNetwork):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint("the statement is for another network")
	case errors.Is(err, crdt.ErrStale):
		return api.Problemf(api.ExitFailed, "%v", err).WithHint("another change came first; run the command again")
	case errors.Is(err, crdt.ErrPending):
		return api.Problemf(api.ExitFailed, "the statement is pending, because this node lacks statements that it depends on: %v", err).
			WithHint("nothing is saved yet, but the change may take effect when those arrive; check form ls in a minute, then try again here or on another node (--peer)")
	case errors.Is(err, crdt.ErrFrozen):
		return api.Problemf(api.ExitFailed, "%v", err).
			WithHint("two different changes were signed for one version: stop any other program that signs with this key, and try again")
	case errors.Is(err, crdt.ErrQuota):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint(deleteInstancesHint)
	case errors.Is(err, stmt.ErrInvalid), errors.Is(err, stmt.ErrShape), errors.Is(err, stmt.ErrEncoding), errors.Is(err, stmt.ErrTooLarge):
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	return err
}

func budgetProblem(e *crdt.BudgetError) error {
	return api.Problemf(api.ExitNotAllowed,
		"with this change, your instances, secrets and keys would take %s on every node, including a reserve, and this network gives your key a budget of %s",
		phrase.Bytes(e.Needed), phrase.Bytes(e.Budget)).
		WithHint("delete instances or secrets that you no longer need (form ls, form rm); or " + membership.RaiseBudgetHint(e.Member, e.Budget))
}
