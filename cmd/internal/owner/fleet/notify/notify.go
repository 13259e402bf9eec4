// Package notify changes an owner's webhooks, which nodes call when something needs attention.
//
// Guarantee: only the owner and the nodes that List names can read the URLs. Those are nodes that may run the
// owner's instances.
package notify

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Kind is that of this package's notes and warnings.
const Kind progress.Kind = "webhook"

// Listed is a webhook without its secret.
type Listed struct {
	ID    string     `json:"id"`
	Host  string     `json:"host"`
	Nodes []stmt.Key `json:"nodes"` // know it; the first live one calls it
}

// register is the owner's statement, opened.
type register struct {
	crdt.Sealed
	c       *client.Client
	key     ed25519.PrivateKey
	network stmt.NetworkID
	hooks   []webhook.Hook
}

func load(ctx context.Context, c *client.Client) (r *register, err error) {
	r = &register{c: c}
	if err := c.RequireOwnersKey("command for webhooks"); err != nil {
		return nil, err
	}
	if r.key, err = c.Key(); err != nil {
		return nil, err
	}
	if r.Sealed, r.network, err = readStatement(ctx, c, stmt.KeyOf(r.key)); err != nil {
		return nil, err
	}
	r.hooks, err = webhook.Open(r.Sealed, r.key)
	return r, err
}

func readStatement(ctx context.Context, c *client.Client, owner stmt.Key) (w crdt.Sealed, network stmt.NetworkID, err error) {
	if network, err = c.Network(ctx); err != nil {
		return w, network, err
	}
	raws, err := c.API().SealedStatements(ctx, owner)
	return client.ViewOf(network, stmt.Key{}, raws).SealedAt(owner, webhook.Slot), network, err
}

// renew gives the webhooks to the nodes that have come since, and takes them from those that have gone.
func (r *register) renew(ctx context.Context) error {
	nodes, err := chooseNodes(ctx, r.c, stmt.KeyOf(r.key), r.Nodes)
	if err != nil || len(nodes) == 0 || slices.Equal(nodes, r.Nodes) {
		return err
	}
	r.Nodes = nodes
	return r.sign(ctx)
}

// sign replaces the statement by one with r's hooks and nodes.
func (r *register) sign(ctx context.Context) error {
	next, err := webhook.Seal(r.hooks, stmt.KeyOf(r.key), r.Nodes)
	if err != nil {
		return err
	}
	next.Seq = r.Seq + 1
	raw, err := crdt.SignSealed(r.key, r.network, next)
	if err != nil {
		return err
	}
	if _, err = r.c.API().Submit(ctx, [][]byte{raw}); err != nil {
		return err
	}
	now, err := load(ctx, r.c)
	if err == nil && now.Sum != next.Sum {
		return usererr.Errorf(api.ExitFailed, "another change of your webhooks came first").Hint("run the command again")
	}
	return err
}

func (r *register) describe(h webhook.Hook) Listed {
	return Listed{h.ID(), h.String(), lists.OrEmpty(r.Nodes)}
}

// find returns the webhooks that a word names: an ID, a URL, or a host as List shows it. "" names all.
func (r *register) find(word string) ([]webhook.Hook, error) {
	found := lists.Filter(r.hooks, func(h webhook.Hook) bool { return slices.Contains([]string{"", h.ID(), h.URL(), h.String()}, word) })
	switch {
	case len(r.hooks) == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "you have no webhook").Hint("to add one: {form notify add URL}")
	case len(found) == 0: // the word may be a mistyped secret
		return nil, usererr.Errorf(api.ExitNotFound, "none of your webhooks has that ID or URL").Hint("to list them: {form notify ls}")
	}
	return found, nil
}

// List returns the caller's webhooks.
func List(ctx context.Context, c *client.Client) ([]Listed, error) {
	r, err := load(ctx, c)
	if err != nil {
		return nil, err
	}
	return lists.OrEmpty(lists.Map(r.hooks, r.describe)), nil
}

// Add makes the nodes call a URL. It changes nothing unless one of them may.
func Add(ctx context.Context, c *client.Client, url string) (Listed, error) {
	h, err := webhook.Parse(url)
	if err != nil {
		return Listed{}, usererr.Errorf(api.ExitUsage, "%w", err).Hint("for example: {form notify add https://ntfy.sh/TOPIC}")
	}
	r, err := load(ctx, c)
	if err != nil {
		return Listed{}, err
	}
	if r.hooks = lists.Unique(append(r.hooks, h)); len(r.hooks) > webhook.MaxHooks {
		return Listed{}, usererr.Errorf(api.ExitFailed, "you have %d webhooks, which is the limit", webhook.MaxHooks).Hint("to remove one: {form notify rm ID}")
	}
	if r.Nodes, err = chooseNodes(ctx, c, stmt.KeyOf(r.key), r.Nodes); err != nil {
		return Listed{}, err
	}
	errs := r.try(ctx, h, false)
	if !slices.ContainsFunc(errs, func(err error) bool { return client.ExitCode(err) != api.ExitNotAllowed }) {
		return Listed{}, usererr.Errorf(api.ExitNotAllowed, "no node may call %s; nothing was changed: %w", h, cmp.Or(append(errs, errNoNode)...)).
			Hint("to list the nodes: {form node ls}")
	}
	r.warnOf(ctx, h, errs)
	// The first live node speaks, so those that have failed go last.
	hasFailed := func(k stmt.Key) bool { return errs[slices.Index(r.Nodes, k)] != nil }
	r.Nodes = append(slices.DeleteFunc(slices.Clone(r.Nodes), hasFailed), lists.Filter(r.Nodes, hasFailed)...)
	if len(r.Nodes) == 1 {
		progress.Note(ctx, Kind, "only %s knows the webhook, so nobody would report its death; a second node of any size can: {form node add USER@HOST --witness}",
			c.NodeName(ctx, r.Nodes[0]))
	}
	return r.describe(h), r.sign(ctx)
}

var errNoNode = errors.New("no node of this version accepts your instances")

// try has all nodes connect to a webhook, and returns their errors in the order of r.Nodes. With send, the first that can
// also sends a message.
func (r *register) try(ctx context.Context, h webhook.Hook, send bool) []error {
	errs := make([]error, len(r.Nodes))
	ask := func(at int, send bool) {
		ctx, cancel := context.WithTimeout(ctx, trialTimeout)
		defer cancel()
		n, err := r.c.APIOf(ctx, r.Nodes[at])
		errs[at] = err
		if err == nil {
			errs[at] = n.TryWebhook(ctx, api.WebhookTrial{URL: h.URL(), Send: send})
		}
	}
	var asking sync.WaitGroup
	for at := range r.Nodes {
		asking.Go(func() { ask(at, false) })
	}
	asking.Wait()
	if at := slices.Index(errs, nil); send && at >= 0 {
		ask(at, true)
	}
	return errs
}

const trialTimeout = 20 * time.Second

func (r *register) warnOf(ctx context.Context, h webhook.Hook, errs []error) {
	for at, err := range errs {
		if err != nil {
			progress.Warn(ctx, Kind, "%s cannot call %s: %v", r.c.NodeName(ctx, r.Nodes[at]), h, err)
		}
	}
}

// Test sends one message to each webhook that a word names, or with "" to all. It fails unless every node can reach them.
// It first gives them to new nodes.
func Test(ctx context.Context, c *client.Client, word string) (tested []Listed, err error) {
	r, err := load(ctx, c)
	if err != nil {
		return nil, err
	}
	hooks, err := r.find(word)
	if err == nil {
		err = r.renew(ctx)
	}
	if err != nil {
		return nil, err
	}
	for _, h := range hooks {
		errs := r.try(ctx, h, true)
		r.warnOf(ctx, h, errs)
		if cmp.Or(errs...) != nil {
			err = usererr.Errorf(api.ExitFailed, "not every node can call %s", h).Hint("check its URL, and the nodes: {form node ls}")
		}
		tested = append(tested, r.describe(h))
	}
	return tested, err
}

// Remove ends the one webhook that a word names.
func Remove(ctx context.Context, c *client.Client, word string) (Listed, error) {
	r, err := load(ctx, c)
	if err != nil {
		return Listed{}, err
	}
	hooks, err := r.find(word)
	if err != nil {
		return Listed{}, err
	} else if len(hooks) > 1 {
		return Listed{}, usererr.Errorf(api.ExitUsage, "that fits %d webhooks", len(hooks)).Hint("name one by its ID: {form notify ls}")
	}
	r.hooks = slices.DeleteFunc(r.hooks, func(h webhook.Hook) bool { return h == hooks[0] })
	return r.describe(hooks[0]), r.sign(ctx)
}

// Refresh renews the choice of the nodes that know the caller's webhooks. It does
// nothing for a limited key or without webhooks.
func Refresh(ctx context.Context, c *client.Client) {
	r, err := load(ctx, c)
	if err != nil || len(r.hooks) == 0 {
		return // the command before has succeeded, and the next one tries again
	}
	if err := r.renew(ctx); err != nil && ctx.Err() == nil {
		progress.Warn(ctx, Kind, "new nodes may not know your webhooks: %v\nhint: to see which do: {form notify ls}", err)
	}
}
