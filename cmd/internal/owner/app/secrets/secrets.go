// Package secrets sets, reads and removes the secrets of an instance, and the password of its site.
//
// A value leaves this machine only encrypted. A node that has had a value may keep it; package readers lists such
// nodes.
package secrets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	storerun "github.com/formthefog/formation/store/run"
)

// List returns an instance's secrets, without their values.
func List(ctx context.Context, c *client.Client, i api.Instance) ([]api.Secret, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	v, err := c.OwnerView(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	list := api.SecretsOf(v, i.ID)
	if spec, _ := v.Instance(i.ID); spec.Grant != nil {
		for n := range list {
			list[n].Nodes = appinfo.WithoutKeys(list[n].Nodes, []stmt.Key{spec.Grant.Key})
		}
	}
	return list, nil
}

// ReadAll returns the secrets that the app or service gets, sorted by name. Bundled variables have
// their own names.
func ReadAll(ctx context.Context, c *client.Client, i api.Instance) ([]edit.Secret, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	au, _, err := c.LoadSpec(ctx, i)
	if err != nil {
		return nil, err
	}
	serving, err := edit.LoadServing(ctx, c, au, i)
	if err != nil {
		return nil, err
	}
	opened, err := edit.OpenServing(c, serving)
	if err != nil {
		return nil, err
	}
	i.Pack = serving.Spec.Pack
	own, err := edit.KeepServiceSecrets(ctx, c, i, opened)
	if err != nil {
		return nil, err
	}
	all, parts := map[string]edit.Secret{}, map[string][]byte{}
	for _, s := range own {
		if s.Env && storerun.IsVariablesSecret(s.Name) {
			parts[s.Name] = s.Value
		} else if RefusePasswordSecret(i, s.Name) == nil {
			all[s.Name] = s
		}
	}
	bundle, err := storerun.UnpackVariables(parts)
	for _, entry := range bundle {
		if name, value, _ := strings.Cut(entry, "="); all[name].Name == "" { // as in the guest, a secret of its own wins
			all[name] = edit.Secret{Name: name, Value: []byte(value), Env: true}
		}
	}
	maps.DeleteFunc(all, func(name string, _ edit.Secret) bool { return storerun.BelongsToFurtherService(name) })
	return slices.SortedFunc(maps.Values(all), func(a, b edit.Secret) int { return cmp.Compare(a.Name, b.Name) }), err
}

// Read returns one result of ReadAll.
func Read(ctx context.Context, c *client.Client, i api.Instance, name string) (edit.Secret, error) {
	all, err := ReadAll(ctx, c, i)
	if err != nil {
		return edit.Secret{}, err
	}
	if at := slices.IndexFunc(all, func(s edit.Secret) bool { return s.Name == name }); at >= 0 {
		return all[at], nil
	}
	if _, isVariable := i.Spec.AllVariables()[name]; isVariable {
		return edit.Secret{}, usererr.Errorf(api.ExitNotFound, "the variable %.80q of %s is no secret", name, i.Name).
			Hint("to see it: {form inspect %s --json}", i.Name)
	}
	return edit.Secret{}, usererr.Errorf(api.ExitNotFound, "the app of %s gets no secret or variable %.80q", i.Name, name).
		Hint("to list them: {form secret ls %s}", i.Name)
}

// Set sets a secret, and returns the number of nodes that can read it. env says whether the
// entrypoint also gets it as a variable; nil keeps that setting. It restarts nothing; see [Apply].
func Set(ctx context.Context, c *client.Client, i api.Instance, name string, value []byte, env *bool) (nodes int, err error) {
	if err := cmp.Or(client.RefuseFurtherService(i, "its secrets"), RefusePasswordSecret(i, name)); err != nil {
		return 0, err
	}
	p, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil {
		return 0, err
	}
	s := edit.Secret{Name: name, Value: value}
	spec, _ := client.FindSpec(p.Author, i.ID)
	s.Env = slices.Contains(spec.HeldFor, "$"+name) || slices.ContainsFunc(p.Author.Secrets(i.ID), func(o crdt.Secret) bool { return o.Name == name && o.Env })
	if env != nil {
		s.Env = *env
	} else if bundle, err := edit.OpenBundle(c, p.Author.Secrets(i.ID)); err == nil { // an unreadable bundle gives the app no variables
		_, isBundled := bundle[name]
		s.Env = s.Env || isBundled
	}
	if err := edit.CheckSecret(name, value, s.Env); err != nil {
		return 0, err
	}
	if err := hosting.CheckExposure(ctx, c, spec, hosting.PrivateData(true, false), true, advice.Textf("{form update %s}", i.Name)); err != nil {
		return 0, err
	}
	setAt := time.Now()
	if err := p.Rotate(ctx, name, func() ([][]byte, error) { return p.SealValue(s) }); err != nil {
		return 0, err
	}
	if _, err := p.Reencrypt(ctx, name); err != nil {
		return 0, fmt.Errorf("%s is set, but the other secrets could not be re-encrypted: %w", name, err)
	}
	p.WarnNoRecipients(ctx)
	err = p.AfterSecretChange(ctx, "")
	keepers, keepersErr := readers.FindSecretKeepers(ctx, c, i)
	if keepersErr != nil {
		keepersErr = fmt.Errorf("%s is set, but the nodes that get it could not be listed: %w", name, keepersErr)
	}
	return len(keepers.Of(api.Secret{Nodes: p.Nodes, SetAt: setAt})), errors.Join(err, keepersErr)
}

// Remove removes a secret, or stops holding the app for one that is missing. It restarts nothing; see [Apply].
func Remove(ctx context.Context, c *client.Client, i api.Instance, name string) error {
	if err := checkRemoval(i, name); err != nil {
		return err
	}
	p, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil {
		return err
	}
	err = p.Rotate(ctx, name, func() ([][]byte, error) {
		raws, err := p.RemoveSecret(name)
		spec, _ := client.FindSpec(p.Author, i.ID)
		if errors.Is(err, crdt.ErrNoSecret) && slices.ContainsFunc(spec.HeldFor, edit.Secret{Name: name, Remove: true}.Provides) {
			return nil, nil
		}
		return raws, err
	})
	if err != nil {
		return err
	}
	if bundle, err := edit.OpenBundle(c, p.Author.Secrets(i.ID)); err == nil && bundle[name] != "" {
		progress.Note(ctx, client.KindSecrets,
			"at its next start, %s gets the %s of its last deployed file again\nhint: to see that value: {form secret get %[1]s %[2]s}", i.Name, name)
	}
	return p.AfterSecretChange(ctx, name)
}

func checkRemoval(i api.Instance, name string) error {
	if !edit.IsGuestSecret(name) {
		return usererr.Errorf(api.ExitUsage, "the secret %s has the schedule of backups", name).Hint("to end the schedule: {form backups off %s}", i.Name)
	}
	return cmp.Or(client.RefuseFurtherService(i, "its secrets"), RefusePasswordSecret(i, name))
}

// Synced counts what Sync has done.
type Synced struct{ Encrypted, Secrets, Variables, Nodes int }

// Sync encrypts an instance's secrets for the nodes that run it now.
func Sync(ctx context.Context, c *client.Client, i api.Instance) (Synced, error) {
	p, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil {
		return Synced{}, err
	}
	n, err := p.Reencrypt(ctx, "")
	if err != nil {
		return Synced{}, err
	}
	given, err := p.SupplyVariables(ctx)
	if err != nil {
		return Synced{}, err
	}
	p.WarnNoRecipients(ctx)
	return Synced{Encrypted: n, Secrets: len(p.Author.Secrets(i.ID)), Variables: given, Nodes: len(p.Nodes)}, nil
}

// AwaitsRestart reports whether a secret is a variable that was signed after a running replica became
// ready. Its entrypoint may then have an earlier value. The two times come from different clocks.
func AwaitsRestart(i api.Instance, s api.Secret) bool {
	return s.Env && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Phase == string(crdt.ClaimRunning) && r.Live != "dead" && r.ReadyAt != nil && s.SetAt.After(*r.ReadyAt)
	})
}

// Supply encrypts an instance's secrets again if the node of a replica is not among their recipients.
// await.ResyncSecrets is not enough: a stopped replica waits for no secret, and none waits for the schedule of backups.
func Supply(ctx context.Context, c *client.Client, i api.Instance) error {
	if limited, err := c.HasLimitedKey(); err != nil || limited {
		return err
	}
	if secrets, err := List(ctx, c, i); err != nil || len(secrets) == 0 {
		return err
	}
	w, err := edit.NewSecretWriter(ctx, c, i)
	if err == nil && slices.ContainsFunc(w.Author.Secrets(i.ID), func(s crdt.Secret) bool { return len(appinfo.WithoutKeys(w.RecipientsOf(s.Name), s.To)) > 0 }) {
		_, err = w.Reencrypt(ctx, "")
	}
	return err
}
