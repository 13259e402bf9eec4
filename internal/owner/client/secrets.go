package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// CheckSecret fails if a name or a value cannot be a secret, or with env a variable.
func CheckSecret(key string, value []byte, env bool) error {
	return cmp.Or(refuseReservedSecret(key), checkSecretForm(key, value, env))
}

// check is CheckSecret that also accepts the parts that form itself has made.
func (s Secret) check() error {
	if storerun.IsVariablesSecret(s.Name) && (s.Env || s.Remove) || storerun.PrivateArchiveOf(s.Name) != "" {
		return checkSecretForm(s.Name, s.Value, false)
	}
	return CheckSecret(s.Name, s.Value, s.Env)
}

func checkSecretForm(key string, value []byte, env bool) error {
	switch {
	case !crdt.SecretName(key):
		return usererr.Errorf(api.ExitUsage, "%.80q is not a valid secret name", key).
			Hint("use 1 to %d letters, digits, _ . and -, and do not start with . or -", crdt.MaxSecretName)
	case !isGuestSecret(key):
		return usererr.Errorf(api.ExitUsage, "the secret %s is reserved for the schedule of backups", key).Hint("choose another name")
	case len(value) > crdt.MaxSecretValue:
		return usererr.Errorf(api.ExitUsage, "the value is longer than %d bytes", crdt.MaxSecretValue)
	case env && !VariableName.MatchString(key):
		return usererr.Errorf(api.ExitUsage, "%q is not a valid variable name; use letters, digits and _, and do not start with a digit", key)
	case env && bytes.IndexByte(value, 0) >= 0:
		return usererr.Errorf(api.ExitUsage, "a variable's value cannot contain a zero byte")
	}
	return nil
}

// Secrets returns an instance's secrets, without their values.
func (c *Client) Secrets(ctx context.Context, i api.Instance) ([]api.Secret, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	v, err := c.ownerView(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	list := api.SecretsOf(v, i.ID)
	if spec, _ := v.Instance(i.ID); spec.Grant != nil {
		for n := range list {
			list[n].Nodes = withoutKeys(list[n].Nodes, []stmt.Key{spec.Grant.Key})
		}
	}
	return list, nil
}

// ownerView returns the verified statements of one owner.
func (c *Client) ownerView(ctx context.Context, owner stmt.Key) (*crdt.View, error) {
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

// ViewOf merges statements into a view, and skips those that do not verify.
func ViewOf(network stmt.NetworkID, root stmt.Key, raws ...[][]byte) *crdt.View {
	s := crdt.NewState(network, root, crdt.NewModel())
	for _, raw := range slices.Concat(raws...) {
		// A peer may send stale or irrelevant statements.
		_, _ = s.Apply(raw, time.Time{})
	}
	return s.View()
}

// ResyncSecrets re-encrypts an instance's secrets if a replica waits for them.
// It reports whether it encrypted any. It fails if a confidential replica cannot start without its owner.
func (c *Client) ResyncSecrets(ctx context.Context, i api.Instance) (bool, error) {
	if !i.HasCode(codes.AwaitsSecrets) {
		c.awaitsSecretsSince.Delete(i.ID)
		return false, c.checkConfidentialReplicas(i)
	}
	if limited, err := c.hasLimitedKey(); err != nil {
		return false, err
	} else if limited {
		return false, c.limitWaitForSecrets(i)
	}
	p, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return false, err
	}
	n, err := p.reencrypt(ctx, "")
	if err != nil {
		return false, errors.Join(errors.New("encrypt its secrets for the nodes that run it now"), err)
	}
	if n > 0 {
		progress.Note(ctx, KindSecrets, "re-encrypted %s of %s for %s", phrase.Count(n, "secret"), i.Name, phrase.Count(len(p.nodes), "node"))
	}
	return n > 0, nil
}

// VariableName matches the names that an environment variable may have.
var VariableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// SetSecret sets a secret, and returns the number of nodes that can read it. env says whether the
// entrypoint also gets it as a variable; nil keeps that setting.
func (c *Client) SetSecret(ctx context.Context, i api.Instance, name string, value []byte, env *bool) (nodes int, err error) {
	if err := cmp.Or(RefuseFurtherService(i, "its secrets"), refusePasswordSecret(i, name)); err != nil {
		return 0, err
	}
	p, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return 0, err
	}
	s := Secret{Name: name, Value: value}
	spec, _ := FindSpec(p.author, i.ID)
	s.Env = slices.Contains(spec.HeldFor, "$"+name) || slices.ContainsFunc(p.author.Secrets(i.ID), func(o crdt.Secret) bool { return o.Name == name && o.Env })
	if env != nil {
		s.Env = *env
	} else if bundle, err := c.openBundle(p.author.Secrets(i.ID)); err == nil { // an unreadable bundle gives the app no variables
		_, isBundled := bundle[name]
		s.Env = s.Env || isBundled
	}
	if err := CheckSecret(name, value, s.Env); err != nil {
		return 0, err
	}
	if err := c.checkExposure(ctx, spec, privateData(true, false), true, "form manage update "+i.Name); err != nil {
		return 0, err
	}
	setAt := time.Now()
	if err := p.rotate(ctx, name, func() ([][]byte, error) { return p.sealValue(s) }); err != nil {
		return 0, err
	}
	if _, err := p.reencrypt(ctx, name); err != nil {
		return 0, fmt.Errorf("%s is set, but the other secrets could not be re-encrypted: %w", name, err)
	}
	p.warnNoRecipients(ctx)
	err = p.afterSecretChange(ctx, "")
	keepers, keepersErr := c.SecretKeepers(ctx, i)
	if keepersErr != nil {
		keepersErr = fmt.Errorf("%s is set, but the nodes that get it could not be listed: %w", name, keepersErr)
	}
	return len(keepers.Of(api.Secret{Nodes: p.nodes, SetAt: setAt})), errors.Join(err, keepersErr)
}

// RemoveSecret removes a secret, or stops holding the app for one that is missing.
func (c *Client) RemoveSecret(ctx context.Context, i api.Instance, name string) error {
	if !isGuestSecret(name) {
		return usererr.Errorf(api.ExitUsage, "the secret %s has the schedule of backups", name).Hint("to end the schedule: form manage backups off %s", i.Name)
	}
	if err := cmp.Or(RefuseFurtherService(i, "its secrets"), refusePasswordSecret(i, name)); err != nil {
		return err
	}
	p, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return err
	}
	err = p.rotate(ctx, name, func() ([][]byte, error) {
		raws, err := p.removeSecret(name)
		if spec, _ := FindSpec(p.author, i.ID); errors.Is(err, crdt.ErrNoSecret) && slices.ContainsFunc(spec.HeldFor, Secret{Name: name, Remove: true}.provides) {
			return nil, nil
		}
		return raws, err
	})
	if err != nil {
		return err
	}
	if bundle, err := c.openBundle(p.author.Secrets(i.ID)); err == nil && bundle[name] != "" {
		progress.Note(ctx, KindSecrets, "at its next start, %s gets the %s of its last deployed file again\nhint: to see that value: form secret get %[1]s %[2]s", i.Name, name)
	}
	return p.afterSecretChange(ctx, name)
}

// Synced counts what SyncSecrets has done.
type Synced struct{ Encrypted, Secrets, Nodes int }

// SyncSecrets encrypts an instance's secrets for the nodes that run it now.
func (c *Client) SyncSecrets(ctx context.Context, i api.Instance) (Synced, error) {
	p, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return Synced{}, err
	}
	n, err := p.reencrypt(ctx, "")
	if err != nil {
		return Synced{}, err
	}
	p.warnNoRecipients(ctx)
	return Synced{Encrypted: n, Secrets: len(p.author.Secrets(i.ID)), Nodes: len(p.nodes)}, nil
}

// AwaitsRestart reports whether a secret is a variable that was signed after a running replica became
// ready. Its entrypoint may then have an earlier value. The two times come from different clocks.
func AwaitsRestart(i api.Instance, s api.Secret) bool {
	return s.Env && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Phase == string(crdt.ClaimRunning) && r.Live != "dead" && r.ReadyAt != nil && s.SetAt.After(*r.ReadyAt)
	})
}
