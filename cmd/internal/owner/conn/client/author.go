package client

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// LoadSpec returns an instance's spec from the owner's statements. An api.Instance
// omits the keys that its node does not know.
func (c *Client) LoadSpec(ctx context.Context, i api.Instance) (*crdt.Author, appspec.Spec, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, appspec.Spec{}, err
	}
	spec, ok := FindSpec(au, i.ID)
	if !ok {
		err = fmt.Errorf("%s: %w", i.Name, crdt.ErrNotFound)
	}
	return au, spec, err
}

// LoadAuthor returns an Author that knows the owner's current statements and signs with the
// caller's key. It fails if the node shows an older state of any confidential instance, because
// a change would sign that state again.
func (c *Client) LoadAuthor(ctx context.Context) (*crdt.Author, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	return c.LoadAuthorWith(ctx, key)
}

// LoadAuthorWith is LoadAuthor for another key than the one that the Client connects with.
func (c *Client) LoadAuthorWith(ctx context.Context, key ed25519.PrivateKey) (*crdt.Author, error) {
	return c.loadAuthor(ctx, key, func(string) bool { return true })
}

// LoadAuthorFor is LoadAuthor for a caller that changes the specs of no other instances than these.
func (c *Client) LoadAuthorFor(ctx context.Context, ids ...string) (*crdt.Author, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	return c.loadAuthor(ctx, key, func(id string) bool { return slices.Contains(ids, id) })
}

func (c *Client) loadAuthor(ctx context.Context, key ed25519.PrivateKey, mayChange func(id string) bool) (*crdt.Author, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	state, err := c.API().OwnerState(ctx, owner)
	if err != nil {
		return nil, err
	}
	au, err := authors.NewDelegate(key, owner, network, state.Statements)
	if err != nil {
		return nil, fmt.Errorf("read your existing instances: %w", err)
	}
	for _, s := range au.Instances() {
		err := c.checkQuery(s)
		if err == nil && mayChange(s.ID) {
			err = c.RequireCurrent(s)
		}
		if err != nil {
			return nil, err
		}
	}
	au.Frugal = state.Budget > 0
	return au, nil
}

// ExplainSignError adds a hint for a device or delegate whose key may not sign the change.
func ExplainSignError(doing, name string, err error) error {
	switch {
	case errors.Is(err, crdt.ErrNotOwner):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint(UseOwnersKey)
	case errors.Is(err, stmt.ErrAuthority):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("the owner can allow it: {form key delegate %s KEY}", name)
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// RequireOwner fails unless the caller is, or acts for, the instance's owner.
func (c *Client) RequireOwner(i api.Instance) error {
	me, err := c.Owner()
	if err != nil && c.cfg.Keyless {
		return usererr.Errorf(api.ExitNotFound, "%s belongs to %s; this command needs that owner's key, and this machine has no key", i.Name, i.Owner).
			Hint("run it on the machine with the owner's kit, or set FORM_KEY_FILE").
			Hint("on a node, these work without a key: {form ls}, {form status %s}, {form explain %s}", i.Name, i.Name)
	}
	if err != nil {
		return err
	}
	if i.Owner != me {
		return usererr.Errorf(api.ExitNotAllowed, "%s (%s) belongs to %s, and you are %s", i.Name, i.ID, i.Owner, me).
			Hint("use the owner's key: set --config or FORM_KEY_FILE")
	}
	return nil
}

// FindSpec returns the spec of one of the author's instances.
func FindSpec(au *crdt.Author, id string) (appspec.Spec, bool) {
	return lists.Find(au.Instances(), func(s appspec.Spec) bool { return s.ID == id })
}

// SignTimeout limits the time between asking a node to switch volumes and signing the change that
// makes it do so. An interrupt does not cancel these two steps.
const SignTimeout = time.Minute

// Uninterruptible returns a context that outlasts the cancellation of ctx, and ends after SignTimeout.
func Uninterruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), SignTimeout)
}

// OwnerView returns the verified statements of one owner.
func (c *Client) OwnerView(ctx context.Context, owner stmt.Key) (*crdt.View, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().OwnerStatements(ctx, owner)
	if err != nil {
		return nil, err
	}
	// These are the owner's own statements, so the view needs no root key to check membership.
	return ViewOf(network, stmt.Key{}, raws), nil
}
