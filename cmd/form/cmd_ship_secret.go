package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// secretFlags are the secrets that a ship sets: NAME=FILE, or NAME with the value on standard
// input.
type secretFlags struct{ files, vars, envFiles []string }

func (o *secretFlags) addFlags(f *pflag.FlagSet) {
	f.StringArrayVar(&o.files, "secret", nil, "set a secret before the instance starts: NAME=FILE, or NAME to read standard input (repeatable)")
	f.StringArrayVar(&o.vars, "secret-env", nil, "like --secret, and also pass it to the entrypoint as an environment variable (repeatable)")
	f.StringArrayVar(&o.envFiles, "env-file", nil, "file of NAME=VALUE lines, each set as by --secret-env; quotes around a value and # comments are removed (repeatable)")
}

// shipSecret is a secret that a ship sets or removes.
type shipSecret struct {
	name  string
	env   bool
	frame seal.Frame
	// remove deletes the instance's secret of this name, if its env setting is the same.
	remove bool
}

// readSecrets validates all names, and then reads the values.
func (a *app) readSecrets(o secretFlags) ([]shipSecret, error) {
	var out []shipSecret
	var files []string
	stdin := ""
	for n, arg := range slices.Concat(o.files, o.vars) {
		name, file, named := strings.Cut(arg, "=")
		c := shipSecret{name: name, env: n >= len(o.files)}
		switch err := checkSecret(name, nil, c.env); {
		case err != nil:
			return nil, err
		case slices.ContainsFunc(out, func(o shipSecret) bool { return o.name == name }):
			return nil, usererr.Errorf(api.ExitUsage, "secret %s is given twice", name)
		case named && file == "":
			return nil, usererr.Errorf(api.ExitUsage, "--secret %s= names no file", name).
				Hint("to read the value from standard input: --secret %s", name)
		case !named && stdin != "" && !cli.IsTerminal(a.stdin):
			return nil, usererr.Errorf(api.ExitUsage, "both %s and %s read standard input, which can carry only one value", stdin, name).
				Hint("read one from a file: --secret %s=FILE", name)
		case !named:
			stdin = name
		}
		out, files = append(out, c), append(files, file)
	}
	fromFiles, err := readEnvFiles(o.envFiles, out)
	if err != nil {
		return nil, err
	}
	if n := len(out) + countSecrets(fromFiles); n > crdt.MaxSecrets {
		return nil, usererr.Errorf(api.ExitUsage, "%d secrets; an instance has at most %d", n, crdt.MaxSecrets)
	}
	for i := range out {
		c := &out[i]
		value, err := a.readSecretValue(c.name, secretOptions{file: files[i]})
		if err == nil {
			err = checkSecret(c.name, value, c.env)
		}
		if err == nil {
			c.frame, err = seal.New(value)
		}
		if err != nil {
			return nil, err
		}
	}
	return append(out, fromFiles...), nil
}

// readEnvFiles reads the variables in files as secrets; a later file wins. It refuses a variable
// that is also in flags. If there are too many for one secret each, it packs them into a bundle.
func readEnvFiles(files []string, flags []shipSecret) (out []shipSecret, err error) {
	values := map[string]string{}
	for _, file := range files {
		vars, err := readEnvFile(file)
		if err != nil {
			return nil, err
		}
		for _, v := range vars {
			if err := checkSecret(v.name, []byte(v.value), true); err != nil {
				return nil, err
			}
			if slices.ContainsFunc(flags, func(o shipSecret) bool { return o.name == v.name }) {
				return nil, usererr.Errorf(api.ExitUsage, "secret %s is given twice: by a flag and by %s", v.name, file)
			}
			values[v.name] = v.value
		}
	}
	bundled := len(values) > 0 && len(flags)+len(values) > crdt.MaxSecrets
	if bundled {
		if out, err = bundleVariables(values); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		// An earlier value in a secret of its own would hide the new value in the bundle.
		c := shipSecret{name: name, env: true, remove: bundled}
		if !bundled {
			if c.frame, err = seal.New([]byte(values[name])); err != nil {
				return nil, err
			}
		}
		out = append(out, c)
	}
	return out, nil
}

// countSecrets counts the secrets that list sets, not those that it removes.
func countSecrets(list []shipSecret) (n int) {
	for _, c := range list {
		if !c.remove {
			n++
		}
	}
	return n
}

// sealAll signs the secrets that differ from the instance's. A new instance has no recipients yet;
// see secretDelivery.
func (p *secretWriter) sealAll(list []shipSecret) (raws [][]byte, err error) {
	have := p.author.Secrets(p.inst.ID)
	for _, name := range obsoleteSecrets(have, list) {
		more, err := p.author.RemoveSecret(p.inst.ID, name)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	for _, c := range list {
		if c.remove || c.isCurrent(have, p.key) {
			continue
		}
		more, err := p.sealSecret(c.name, c.env, c.frame)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	return raws, nil
}

// isCurrent reports whether have already matches c, so that nothing needs signing.
func (c shipSecret) isCurrent(have []crdt.Secret, key ed25519.PrivateKey) bool {
	at := slices.IndexFunc(have, func(o crdt.Secret) bool { return o.Name == c.name })
	if c.remove {
		return at < 0 || !have[at].Env
	}
	if at < 0 || have[at].Env != c.env {
		return false
	}
	old, err := seal.Open(key, have[at].Box, have[at].Sum)
	return err == nil && bytes.Equal(old.Value(), c.frame.Value())
}

// changesVariables reports whether a ship changes a secret variable. The app sees the new value
// only after a restart.
func (a *app) changesVariables(have []crdt.Secret, list []shipSecret) (bool, error) {
	if !slices.ContainsFunc(list, func(c shipSecret) bool { return c.env }) {
		return false, nil
	}
	key, err := a.openKey()
	return slices.ContainsFunc(list, func(c shipSecret) bool { return c.env && !c.isCurrent(have, key) }), err
}

// noteKeptVariables names the instance's variables that the ship's files lack. The user may have
// deleted their lines and expect them to go.
func (a *app) noteKeptVariables(name string, have []crdt.Secret, list []shipSecret) {
	var left []string
	obsolete := obsoleteSecrets(have, list)
	for _, s := range have {
		if s.Env && !slices.Contains(obsolete, s.Name) && !slices.ContainsFunc(list, func(c shipSecret) bool { return c.name == s.Name }) {
			left = append(left, s.Name)
		}
	}
	if len(left) > 0 {
		a.p.Note("%s keeps variables that this ship does not name: %s\nhint: to remove one: form secret rm %s %s",
			name, strings.Join(left, ", "), name, left[0])
	}
}

// signSecrets signs a ship's secrets for an instance that au knows. fresh means that the instance
// has not been submitted yet.
func (a *app) signSecrets(ctx context.Context, c *swarm.Conn, au *crdt.Author, inst string, fresh bool, list []shipSecret) ([][]byte, error) {
	if len(list) == 0 {
		return nil, nil
	}
	key, err := a.openKey()
	if err != nil {
		return nil, err
	}
	p := &secretWriter{a: a, conn: c, inst: api.Instance{ID: inst, Owner: au.Owner()}, key: key, author: au}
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

// secretDelivery encrypts shipped secrets for the nodes that claim the replicas, which cannot start
// without them. A nil value means that no secrets were shipped.
type secretDelivery struct {
	a    *app
	conn *swarm.Conn
	seen []stmt.Key // the replicas' nodes at the last encryption
	done bool       // at least one node has the secrets, as has every eligible node in seen
}

// update re-encrypts the secrets if the replicas' nodes have changed. It reports whether at least
// one node has the secrets and no eligible node lacks them.
func (k *secretDelivery) update(ctx context.Context, i api.Instance) (bool, error) {
	if k == nil {
		return true, nil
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
	p, err := k.a.newSecretWriter(ctx, k.conn, i)
	if err == nil {
		_, err = p.reencrypt(ctx, "")
	}
	if err != nil {
		return false, errors.Join(errors.New("encrypt its secrets for the nodes that run it"), err)
	}
	k.seen, k.done = now, len(p.nodes) > 0
	return k.done, nil
}

func (k *secretDelivery) isPending() bool { return k != nil && !k.done }
