package client

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// query is what a user has asked a node for.
type query struct {
	word  string
	owner stmt.Key // zero means any
}

// check fails unless the signed spec is an answer to q. A mesh address is in no spec.
func (q query) check(s appspec.Spec) error {
	isCalled := isAddress(q.word) || slices.Contains(NamesOf(s), q.word) || len(q.word) >= minIDPrefix && strings.HasPrefix(s.ID, q.word)
	if s.ID == q.word || isCalled && (q.owner.IsZero() || q.owner == s.Owner) {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed, "the connected node offers %s as %s, but that instance is %s of the owner %s; nothing was sent",
		s.ID, q.word, s.Name, s.Owner).
		Hint("distrust that node, and choose another with --peer")
}

func isAddress(word string) bool {
	_, err := netip.ParseAddr(word)
	return err == nil
}

// NamesOf returns an instance's name, and then those of the compose services in its VM.
func NamesOf(s appspec.Spec) []string {
	return append([]string{s.Name}, appinfo.ListServiceInstances(api.Instance{Name: s.Name, Spec: api.Spec{Env: s.Env}})...)
}

// checkQuery compares a spec with the query for which a node has last offered its instance. The node may show the
// spec only later, so each use of a spec checks it.
func (c *Client) checkQuery(s appspec.Spec) error {
	if q, has := c.queries.Load(s.ID); has {
		if err := q.(query).check(s); err != nil {
			return err
		}
		c.queries.CompareAndDelete(s.ID, q)
	}
	return nil
}

// verifyFound checks the instance that a node has returned for h.
func (c *Client) verifyFound(ctx context.Context, h Ref, i api.Instance) (api.Instance, error) {
	me, err := c.OwnerFilter()
	if err != nil {
		return i, err
	}
	q, owner := query{word: h.Name, owner: h.Owner}, h.Owner
	switch {
	case !owner.IsZero():
	case me == nil:
		owner = i.Owner
	case h.AnyOwner && c.IsLocal():
		owner = *me
	default:
		owner, q.owner = *me, *me
	}
	v, err := c.LoadSpecs(ctx, owner)
	if err == nil {
		err = c.CheckName(ctx, v, owner, h.Name, i.ID, false)
	}
	if err == nil && i.Owner != owner {
		_, err = c.LoadSpecs(ctx, i.Owner)
	}
	if err == nil && isAddress(h.Name) && c.KnownGrant(i.ID) == nil {
		err = c.checkAddress(owner, h.Name, i)
	}
	if err != nil {
		return api.Instance{}, err
	}
	if s, has := c.specs.Load(i.ID); !has {
		c.queries.Store(i.ID, q)
	} else if err := q.check(s.(appspec.Spec)); err != nil {
		return api.Instance{}, err
	} else {
		c.queries.Delete(i.ID)
	}
	c.LearnLocks(ctx, c.KnownSpec(i.ID))
	if i = c.WithVerifiedFields(i); i.Simulated && c.MarkUnprotected(i.ID) {
		progress.Note(ctx, KindConfidential, "%s is %s", i.Name, Unprotected)
	}
	return i, nil
}

// checkAddress fails if an address that a node ascribes to an ordinary instance may be that of a confidential one.
func (c *Client) checkAddress(owner stmt.Key, address string, i api.Instance) error {
	records, err := c.memory.List(owner)
	if err != nil || !slices.ContainsFunc(records, func(r grant.Record) bool { return !r.Deleted }) {
		return err
	}
	return usererr.Errorf(api.ExitNotAllowed,
		"the connected node says that %s belongs to an ordinary instance, but it could belong to a confidential one; nothing was sent", address).
		Hint("use the name of the instance that you mean; that node says %.63q", i.Name)
}

// MarkUnprotected reports true once for each instance, so that a command says [Unprotected] only once.
func (c *Client) MarkUnprotected(id string) (isFirst bool) {
	_, told := c.toldUnprotected.LoadOrStore(id, true)
	return !told
}
