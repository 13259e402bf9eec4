package edit

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// SecretWriter signs the secrets of one instance.
type SecretWriter struct {
	Client   *client.Client
	Instance api.Instance
	Key      ed25519.PrivateKey
	Author   *crdt.Author
	Nodes    []stmt.Key // the recipients, besides the owner
}

// NewSecretWriter returns a writer for one of the caller's instances.
func NewSecretWriter(ctx context.Context, c *client.Client, i api.Instance) (*SecretWriter, error) {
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
	p := &SecretWriter{Client: c, Instance: i, Key: key, Author: au}
	p.Nodes, err = p.findRecipients(ctx)
	return p, err
}

// findRecipients returns the nodes that run the instance, ready ones first. It verifies their
// membership and their signed claims, and trusts the connected peer only about which nodes are
// dead.
func (p *SecretWriter) findRecipients(ctx context.Context) ([]stmt.Key, error) {
	network, err := p.Client.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := p.Client.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if self.Network.NetworkID() != network {
		return nil, usererr.Errorf(api.ExitNotAllowed, "the peer reports a root key that does not belong to network %s", network.Short()).
			Hint("do not trust this peer; choose another with --peer")
	}
	raws, err := p.Client.API().ClaimStatements(ctx, p.Instance.ID)
	if err != nil {
		return nil, err
	}
	spec, ok := client.FindSpec(p.Author, p.Instance.ID)
	if !ok {
		return nil, fmt.Errorf("%s: %w", p.Instance.Name, crdt.ErrNotFound)
	}
	v := client.ViewOf(network, self.Network.Root, raws)
	var ready, others []stmt.Key
	for _, c := range v.Claims(p.Instance.ID) {
		switch {
		case c.Owner != p.Instance.Owner || c.Slot >= spec.Replicas || c.Phase == crdt.ClaimFailed || c.Phase == crdt.ClaimDraining:
		case !v.MayRun(&spec, c.Node) || p.isDead(c.Node):
		case c.Ready:
			ready = append(ready, c.Node)
		default:
			others = append(others, c.Node)
		}
	}
	nodes := lists.Unique(append(ready, others...))
	return nodes[:min(len(nodes), crdt.MaxRecipients)], nil
}

func (p *SecretWriter) isDead(node stmt.Key) bool {
	return slices.ContainsFunc(p.Instance.Replicas, func(r api.Replica) bool { return r.Node == node && r.Live == "dead" })
}

// Grant returns the instance's signed grant, or nil.
func (p *SecretWriter) Grant() *appspec.Grant {
	spec, _ := client.FindSpec(p.Author, p.Instance.ID)
	return spec.Grant
}

// RecipientsOf returns the keys that may read a secret, besides the owner's. No node reads those of a confidential app.
func (p *SecretWriter) RecipientsOf(name string) []stmt.Key {
	if g := p.Grant(); g != nil && IsGuestSecret(name) {
		return []stmt.Key{g.Key}
	}
	return p.Nodes
}

// sealSecret encrypts one secret for the current recipients.
func (p *SecretWriter) sealSecret(name string, env bool, frame seal.Frame) ([][]byte, error) {
	box, to, err := seal.Box(frame, p.Author.Owner(), p.RecipientsOf(name))
	if err != nil {
		return nil, err
	}
	raws, err := p.Author.SetSecret(p.Instance.ID, crdt.Secret{Name: name, Env: env, Box: box, Sum: frame.Sum(), To: to})
	if errors.Is(err, crdt.ErrQuota) && len(p.Author.Secrets(p.Instance.ID)) >= appspec.MaxSecrets {
		err = usererr.Errorf(api.ExitUsage, "%w; a site's password and a schedule of backups each count as one", err).
			Hint("remove a secret that the instance no longer needs, with {form secret rm}")
	}
	return raws, err
}

// SealValue encrypts and signs a secret. It submits nothing.
func (p *SecretWriter) SealValue(s Secret) ([][]byte, error) {
	if crdt.IsFormerSecretName(s.Name) && p.Grant() != nil {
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

// Reencrypt encrypts again each secret whose recipients are out of date, except the one named skip.
// It returns their number.
func (p *SecretWriter) Reencrypt(ctx context.Context, skip string) (n int, err error) {
	err = p.retryRaces(ctx, func() (err error) {
		n, err = p.tryReencrypt(ctx, skip)
		return err
	})
	return n, err
}

// SupplyVariables gives the recipients the keys of the instance's sealed variables, and returns their number.
func (p *SecretWriter) SupplyVariables(ctx context.Context) (int, error) {
	spec, _ := client.FindSpec(p.Author, p.Instance.ID)
	return variables.Supply(ctx, p.Client, spec, p.Nodes)
}

// retryRaces is RetryRaces that reads the owner's statements again after each race.
func (p *SecretWriter) retryRaces(ctx context.Context, change func() error) error {
	return RetryRaces(func() error {
		err := change()
		if !errors.Is(err, ErrRaced) {
			return err
		}
		au, loadErr := p.Client.LoadAuthorFor(ctx)
		if loadErr != nil {
			return loadErr
		}
		p.Author = au
		return err
	})
}

// tryReencrypt must not bring back a value that another command has just replaced.
func (p *SecretWriter) tryReencrypt(ctx context.Context, skip string) (n int, err error) {
	var raws [][]byte
	spec, _ := client.FindSpec(p.Author, p.Instance.ID)
	had := p.Author.Secrets(p.Instance.ID)
	for _, c := range had {
		if c.Name == skip || slices.Equal(c.To, appinfo.SortedKeys(p.RecipientsOf(c.Name))) {
			continue
		}
		frame, err := seal.Open(p.Key, c.Box, c.Sum)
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
	return n, SubmitOn(ctx, p.Client, spec, had, raws)
}

// maxSubmit limits the raw statements in one request, so that their base64 form fits into MaxBody.
const maxSubmit = api.MaxBody / 2

// Submit sends statements, in as many requests as their size needs.
func (p *SecretWriter) Submit(ctx context.Context, raws [][]byte) error {
	for len(raws) > 0 {
		size, n := 0, 0
		for n < len(raws) && size+len(raws[n]) <= maxSubmit {
			size += len(raws[n])
			n++
		}
		if _, err := p.Client.API().Submit(ctx, raws[:n]); err != nil {
			return err
		}
		raws = raws[n:]
	}
	return nil
}

// WarnNoRecipients warns if no node can read the instance's secrets.
func (p *SecretWriter) WarnNoRecipients(ctx context.Context) {
	if len(p.Nodes) == 0 && p.Grant() == nil {
		progress.Warn(ctx, client.KindSecrets,
			"no node runs %s now, so only you can read its secrets; a replica will wait for them and not start until you sync them\n"+
				"hint: once a node has claimed a replica: {form secret sync %[1]s}", p.Instance.Name)
	}
}

// RemoveSecret removes one secret, or the whole bundle if the secret is a part of it.
func (p *SecretWriter) RemoveSecret(name string) ([][]byte, error) {
	isPart := func(s crdt.Secret) bool { return s.Name == name && s.Env && storerun.IsVariablesSecret(name) }
	if slices.ContainsFunc(p.Author.Secrets(p.Instance.ID), isPart) {
		return p.SealAll([]Secret{{Name: name, Env: true, Remove: true}})
	}
	return p.Author.RemoveSecret(p.Instance.ID, name)
}
