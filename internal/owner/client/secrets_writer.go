package client

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// secretWriter signs the secrets of one instance.
type secretWriter struct {
	conn   *Client
	inst   api.Instance
	key    ed25519.PrivateKey
	author *crdt.Author
	nodes  []stmt.Key // the recipients, besides the owner
}

func (c *Client) newSecretWriter(ctx context.Context, i api.Instance) (*secretWriter, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	p := &secretWriter{conn: c, inst: i, key: key, author: au}
	p.nodes, err = p.findRecipients(ctx)
	return p, err
}

// findRecipients returns the nodes that run the instance, ready ones first. It verifies their
// membership and their signed claims, and trusts the connected peer only about which nodes are
// dead.
func (p *secretWriter) findRecipients(ctx context.Context) ([]stmt.Key, error) {
	network, err := p.conn.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := p.conn.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if self.Network.NetworkID() != network {
		return nil, usererr.Errorf(api.ExitNotAllowed, "the peer reports a root key that does not belong to network %s", network.Short()).
			Hint("do not trust this peer; choose another with --peer")
	}
	raws, err := p.conn.API().ClaimStatements(ctx, p.inst.ID)
	if err != nil {
		return nil, err
	}
	spec, ok := FindSpec(p.author, p.inst.ID)
	if !ok {
		return nil, fmt.Errorf("%s: %w", p.inst.Name, crdt.ErrNotFound)
	}
	v := ViewOf(network, self.Network.Root, raws)
	claims := slices.DeleteFunc(slices.Clone(v.Claims(p.inst.ID)), func(c crdt.Claim) bool {
		return c.Owner != p.inst.Owner || c.Slot >= spec.Replicas || c.Phase == crdt.ClaimFailed || c.Phase == crdt.ClaimDraining ||
			!v.MayRun(&spec, c.Node) || p.isDead(c.Node)
	})
	slices.SortStableFunc(claims, func(a, b crdt.Claim) int {
		unready := func(c crdt.Claim) int {
			if c.Ready {
				return 0
			}
			return 1
		}
		return cmp.Compare(unready(a), unready(b))
	})
	var out []stmt.Key
	for _, c := range claims {
		if !slices.Contains(out, c.Node) && len(out) < crdt.MaxRecipients {
			out = append(out, c.Node)
		}
	}
	return out, nil
}

func (p *secretWriter) isDead(node stmt.Key) bool {
	return slices.ContainsFunc(p.inst.Replicas, func(r api.Replica) bool { return r.Node == node && r.Live == "dead" })
}

// grant returns the instance's signed grant, or nil.
func (p *secretWriter) grant() *crdt.Grant {
	spec, _ := FindSpec(p.author, p.inst.ID)
	return spec.Grant
}

// recipientsOf returns the keys that may read a secret, besides the owner's. No node reads those of a confidential app.
func (p *secretWriter) recipientsOf(name string) []stmt.Key {
	if g := p.grant(); g != nil && isGuestSecret(name) {
		return []stmt.Key{g.Key}
	}
	return p.nodes
}

// sealSecret encrypts one secret for the current recipients.
func (p *secretWriter) sealSecret(name string, env bool, frame seal.Frame) ([][]byte, error) {
	box, to, err := seal.Box(frame, p.author.Owner(), p.recipientsOf(name))
	if err != nil {
		return nil, err
	}
	raws, err := p.author.SetSecret(p.inst.ID, crdt.Secret{Name: name, Env: env, Box: box, Sum: frame.Sum(), To: to})
	if errors.Is(err, crdt.ErrQuota) && len(p.author.Secrets(p.inst.ID)) >= crdt.MaxSecrets {
		err = usererr.Errorf(api.ExitUsage, "%w; a site's password and a schedule of backups each count as one", err).
			Hint("remove a secret that the instance no longer needs, with form secret rm")
	}
	return raws, err
}

func (p *secretWriter) sealValue(s Secret) ([][]byte, error) {
	if crdt.IsFormerSecretName(s.Name) && p.grant() != nil {
		return nil, usererr.Errorf(api.ExitUsage, "the name %s is reserved for the secrets of the previous release", s.Name).Hint("choose another name")
	}
	if s.frame != nil {
		return p.sealSecret(s.Name, s.Env, s.frame)
	}
	frame, err := seal.New(s.Value)
	if err != nil {
		return nil, err
	}
	return p.sealSecret(s.Name, s.Env, frame)
}

// reencrypt encrypts again each secret whose recipients are out of date, except the one named skip.
// It returns their number.
func (p *secretWriter) reencrypt(ctx context.Context, skip string) (n int, err error) {
	err = p.retryRaces(ctx, func() (err error) {
		n, err = p.tryReencrypt(ctx, skip)
		return err
	})
	return n, err
}

// retryRaces is RetryRaces that reads the owner's statements again after each race.
func (p *secretWriter) retryRaces(ctx context.Context, change func() error) error {
	return RetryRaces(func() error {
		err := change()
		if !errors.Is(err, errRaced) {
			return err
		}
		au, loadErr := p.conn.LoadAuthorFor(ctx)
		if loadErr != nil {
			return loadErr
		}
		p.author = au
		return err
	})
}

// tryReencrypt must not bring back a value that another command has just replaced.
func (p *secretWriter) tryReencrypt(ctx context.Context, skip string) (n int, err error) {
	var raws [][]byte
	spec, _ := FindSpec(p.author, p.inst.ID)
	had := p.author.Secrets(p.inst.ID)
	for _, c := range had {
		if c.Name == skip || slices.Equal(c.To, sortedKeys(p.recipientsOf(c.Name))) {
			continue
		}
		frame, err := seal.Open(p.key, c.Box, c.Sum)
		if err != nil {
			return n, fmt.Errorf("secret %s: %w", c.Name, err)
		}
		more, err := p.sealSecret(c.Name, c.Env, frame)
		if err != nil {
			return n, fmt.Errorf("secret %s: %w", c.Name, err)
		}
		raws = append(raws, more...)
		n++
	}
	if len(raws) == 0 {
		return 0, nil
	}
	return n, SubmitOn(ctx, p.conn, spec, had, raws)
}

// maxSubmit limits the raw statements in one request, so that their base64 form fits into MaxBody.
const maxSubmit = api.MaxBody / 2

func (p *secretWriter) submit(ctx context.Context, raws [][]byte) error {
	for len(raws) > 0 {
		size, n := 0, 0
		for n < len(raws) && size+len(raws[n]) <= maxSubmit {
			size += len(raws[n])
			n++
		}
		if _, err := p.conn.API().Submit(ctx, raws[:n]); err != nil {
			return err
		}
		raws = raws[n:]
	}
	return nil
}

func (p *secretWriter) warnNoRecipients(ctx context.Context) {
	if len(p.nodes) == 0 && p.grant() == nil {
		progress.Warn(ctx, KindSecrets, "no node runs %s now, so only you can read its secrets; a replica will wait for them and not start until you sync them\n"+
			"hint: once a node has claimed a replica: form secret sync %[1]s", p.inst.Name)
	}
}

// removeSecret removes one secret, or the whole bundle if the secret is a part of it.
func (p *secretWriter) removeSecret(name string) ([][]byte, error) {
	isPart := func(s crdt.Secret) bool { return s.Name == name && s.Env && storerun.IsVariablesSecret(name) }
	if slices.ContainsFunc(p.author.Secrets(p.inst.ID), isPart) {
		return p.sealAll([]Secret{{Name: name, Env: true, Remove: true}})
	}
	return p.author.RemoveSecret(p.inst.ID, name)
}
