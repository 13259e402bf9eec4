package client

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// Secret is a secret that a ship sets or removes.
type Secret struct {
	Name  string
	Value []byte
	Env   bool // also pass it to the entrypoint as a variable
	// Remove deletes the instance's secret of this name, if its Env setting is the same.
	Remove bool

	password   string     // set by SitePasswordSecret
	scheduleOf string     // the other instance whose schedule of backups this is
	frame      seal.Frame // of an earlier value, which returns with its sum
}

// CountSecrets counts the secrets that list sets, not those that it removes.
func CountSecrets(list []Secret) (n int) {
	for _, c := range list {
		if !c.Remove {
			n++
		}
	}
	return n
}

// sealAll signs the secrets that differ from the instance's. A new instance has no recipients yet;
// see SecretDelivery.
func (p *secretWriter) sealAll(list []Secret) (raws [][]byte, err error) {
	have := p.author.Secrets(p.inst.ID)
	for _, name := range obsoleteSecrets(have, list) {
		more, err := p.author.RemoveSecret(p.inst.ID, name)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	for _, c := range list {
		if c.Remove || isGuestSecret(c.Name) && c.isCurrent(have, p.key) { // a node may lack the schedule, and no replica waits for it
			continue
		}
		if c.scheduleOf != "" {
			if c.Value, err = p.conn.rebindSchedule(c, p.inst); err != nil {
				return nil, err
			}
		}
		more, err := p.sealValue(c)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	return raws, nil
}

// isCurrent reports whether have already matches c, so that nothing needs signing.
func (c Secret) isCurrent(have []crdt.Secret, key ed25519.PrivateKey) bool {
	at := slices.IndexFunc(have, func(o crdt.Secret) bool { return o.Name == c.Name })
	if c.Remove {
		return at < 0 || !have[at].Env
	}
	if at < 0 || have[at].Env != c.Env {
		return false
	}
	old, err := seal.Open(key, have[at].Box, have[at].Sum)
	return err == nil && bytes.Equal(old.Value(), c.Value)
}

// planSecrets notes the secrets that a ship changes. restart reports whether one is a variable of
// an existing instance: the app sees the new value only after a restart.
func (c *Client) planSecrets(ctx context.Context, p *ShipPlan, au *crdt.Author) (restart bool, err error) {
	key, err := c.Key()
	if err != nil {
		return false, err
	}
	list := p.request.Secrets
	p.had = au.Secrets(p.Before.ID)
	if p.request.AllVariables {
		noteKeptVariables(ctx, p.Before.Name, p.had, list)
	}
	if stmt.KeyOf(key) != au.Owner() { // checkPlanRights refuses a change
		return false, nil
	}
	if p.request.AllVariables {
		if list, err = c.keepBundledVariables(ctx, p); err != nil {
			return false, err
		}
		p.request.Secrets = list
	}
	p.Secrets = obsoleteSecrets(p.had, list)
	noteRotatedVariables(ctx, p, key)
	for _, s := range list {
		changes := !s.isCurrent(p.had, key)
		if changes && !s.Remove {
			p.Secrets = append(p.Secrets, s.Name)
		}
		restart = restart || changes && s.Env && !p.IsNew()
	}
	return restart, nil
}

// noteRotatedVariables names the variables of a ship's bundle to which form secret set has given another value.
func noteRotatedVariables(ctx context.Context, p *ShipPlan, key ed25519.PrivateKey) {
	vars := bundledIn(p.request.Secrets)
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		hasOwn := slices.ContainsFunc(p.had, func(s crdt.Secret) bool { return s.Name == name && s.Env })
		if hasOwn && !slices.Contains(p.Secrets, name) && !(Secret{Name: name, Value: []byte(vars[name]), Env: true}).isCurrent(p.had, key) {
			progress.Note(ctx, KindInherited, "%s keeps the value that form secret set gave to %s\nhint: to use that of the file: form secret rm %[1]s %[2]s", p.Before.Name, name)
		}
	}
}

// keepBundledVariables returns a ship's secrets. If those replace a bundle, it adds the variables that they lack.
func (c *Client) keepBundledVariables(ctx context.Context, p *ShipPlan) ([]Secret, error) {
	given := bundledIn(p.request.Secrets)
	if len(given) == 0 {
		return p.request.Secrets, nil
	}
	others := slices.DeleteFunc(slices.Clone(p.request.Secrets), func(s Secret) bool { return !s.Remove && storerun.IsVariablesSecret(s.Name) })
	all, err := c.openBundle(p.had)
	if err != nil {
		return nil, err
	}
	kept := maps.Clone(all)
	for name, value := range given {
		all[name] = value
		delete(kept, name)
	}
	if len(kept) > 0 {
		progress.Note(ctx, KindSecrets, "%s keeps variables that this ship does not name: %s\nhint: to drop them, remove all variables of the file, and ship again: form secret rm %[1]s %[3]s",
			p.Before.Name, listPaths(slices.Sorted(maps.Keys(kept))), storerun.VariablesSecret(0))
	}
	bundle, err := BundleVariables(all)
	return append(bundle, others...), err
}

// noteKeptVariables names the instance's variables that the ship's files lack. The user may have
// deleted their lines and expect them to go.
func noteKeptVariables(ctx context.Context, name string, have []crdt.Secret, list []Secret) {
	var left []string
	obsolete := obsoleteSecrets(have, list)
	for _, s := range have {
		if s.Env && !slices.Contains(obsolete, s.Name) && !slices.ContainsFunc(list, func(c Secret) bool { return c.Name == s.Name }) {
			left = append(left, s.Name)
		}
	}
	if len(left) > 0 {
		progress.Note(ctx, KindSecrets, "%s keeps variables that this ship does not name: %s\nhint: to remove one: form secret rm %s %s",
			name, strings.Join(left, ", "), name, left[0])
	}
}

// signSecrets signs a ship's secrets for an instance that au knows. fresh means that the instance
// has not been submitted yet.
func (c *Client) signSecrets(ctx context.Context, au *crdt.Author, inst string, fresh bool, list []Secret) ([][]byte, error) {
	if len(list) == 0 {
		return nil, nil
	}
	key, err := c.Key()
	if err != nil || stmt.KeyOf(key) != au.Owner() { // the plan of a limited key changes no secret
		return nil, err
	}
	p := &secretWriter{conn: c, inst: api.Instance{ID: inst, Owner: au.Owner()}, key: key, author: au}
	if !fresh {
		if p.inst, err = c.API().Instance(ctx, inst); err != nil {
			return nil, err
		}
		if p.nodes, err = p.findRecipients(ctx); err != nil {
			return nil, err
		}
	}
	return p.sealAll(list)
}

// SecretDelivery encrypts shipped secrets for the nodes that claim the replicas, which cannot start
// without them. A nil value means that no secrets were shipped.
type SecretDelivery struct {
	conn *Client
	seen []stmt.Key // the replicas' nodes at the last encryption
	done bool       // at least one node has the secrets, as has every eligible node in seen
}

// NewSecretDelivery returns a SecretDelivery that has delivered nothing yet.
func (c *Client) NewSecretDelivery() *SecretDelivery { return &SecretDelivery{conn: c} }

// Update re-encrypts the secrets if the replicas' nodes have changed. It reports whether at least
// one node has the secrets and no eligible node lacks them.
func (k *SecretDelivery) Update(ctx context.Context, i api.Instance) (bool, error) {
	if k == nil {
		return true, nil
	}
	if k.conn.knownGrant(i.ID) != nil { // its secrets are for its guests, wherever they run
		k.done = true
		return true, nil
	}
	if limited, err := k.conn.hasLimitedKey(); err != nil || limited { // it has changed no secret
		k.done = limited
		return limited, err
	}
	var now []stmt.Key
	for _, r := range i.Replicas {
		now = append(now, r.Node)
	}
	slices.SortFunc(now, stmt.Key.Compare)
	now = slices.Compact(now)
	if len(now) == 0 || k.done && slices.Equal(now, k.seen) {
		return k.done && len(now) > 0, nil
	}
	p, err := k.conn.newSecretWriter(ctx, i)
	if err == nil {
		_, err = p.reencrypt(ctx, "")
	}
	if err != nil {
		return false, errors.Join(errors.New("encrypt its secrets for the nodes that run it"), err)
	}
	k.seen, k.done = now, len(p.nodes) > 0
	return k.done, nil
}

func (k *SecretDelivery) isPending() bool { return k != nil && !k.done }

// BundleVariables packs an environment into a few secrets. Shipping them replaces the
// instance's earlier bundle whole; an empty environment removes it.
func BundleVariables(vars map[string]string) ([]Secret, error) {
	if len(vars) == 0 {
		return []Secret{{Name: storerun.VariablesSecret(0), Env: true, Remove: true}}, nil
	}
	parts, err := storerun.PackVariables(vars, crdt.MaxSecretValue)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	out := make([]Secret, len(parts))
	for n, part := range parts {
		out[n] = Secret{Name: storerun.VariablesSecret(n), Value: part, Env: true}
	}
	return out, nil
}

// obsoleteSecrets names the secrets of an instance that shipping list removes. These include
// the last parts of a bundle that has shrunk.
func obsoleteSecrets(have []crdt.Secret, list []Secret) (names []string) {
	bundled := slices.ContainsFunc(list, func(c Secret) bool { return c.Env && storerun.IsVariablesSecret(c.Name) })
	for _, s := range have {
		at := slices.IndexFunc(list, func(c Secret) bool { return c.Name == s.Name })
		if at >= 0 && list[at].Remove && list[at].Env == s.Env || at < 0 && bundled && s.Env && storerun.IsVariablesSecret(s.Name) {
			names = append(names, s.Name)
		}
	}
	return names
}
