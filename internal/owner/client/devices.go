package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/keystore"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// SetDevice lets a key act for the owner, or describes such a device anew. A device that has scopes
// keeps them if d has none. A device with scopes keeps its name and its mesh key in the same way.
func (c *Client) SetDevice(ctx context.Context, d crdt.Device) error {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	if old, known := findDevice(au, d.Key); known && (d.May != "" || old.May != "") {
		d.May, d.Name = cmp.Or(d.May, old.May), cmp.Or(d.Name, old.Name)
		if mayUseMesh(d) {
			d.MeshKey = cmp.Or(d.MeshKey, old.MeshKey)
		}
	}
	if !d.MeshKey.IsZero() && !mayUseMesh(d) {
		return usererr.Errorf(api.ExitUsage, "--mesh: a key that may only %s reaches no port", d.May).Hint("add --may shell:APP, with the name of an instance")
	}
	if err := c.checkScopes(ctx, au, d); err != nil {
		return err
	}
	return c.signDevice(ctx, au, d)
}

// Devices lists the keys that act for the owner.
func (c *Client) Devices(ctx context.Context) ([]crdt.Device, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(au.Devices()), func(d crdt.Device) bool { return d.Node }), nil
}

func findDevice(au *crdt.Author, key stmt.Key) (crdt.Device, bool) {
	devices := au.Devices()
	if i := slices.IndexFunc(devices, func(d crdt.Device) bool { return d.Key == key }); i >= 0 {
		return devices[i], true
	}
	return crdt.Device{}, false
}

func mayUseMesh(d crdt.Device) bool {
	return d.MayReachNodes() || strings.Contains(string(d.May), crdt.ScopeShell)
}

// checkScopes refuses a new scope for an instance that does not exist, which is probably a typing error.
func (c *Client) checkScopes(ctx context.Context, au *crdt.Author, d crdt.Device) error {
	old, _ := findDevice(au, d.Key)
	for _, word := range d.May.Words() {
		verb, app, named := strings.Cut(word, ":")
		if !named || slices.Contains(old.May.Words(), word) || slices.ContainsFunc(au.Instances(), func(s crdt.Spec) bool { return s.Name == app }) {
			continue
		}
		i, _, err := c.Find(ctx, Ref{Text: app, Name: app, Slot: -1})
		if err != nil || i.Owner != au.Owner() {
			return usererr.Errorf(api.ExitNotFound, "--may %s: you have no instance named %s", word, app).Hint("to list your instances: form ls")
		}
		name := cmp.Or(i.RunsIn, i.Name)
		return usererr.Errorf(api.ExitUsage, "--may %s: a scope names a whole instance, and this one is called %s", word, name).Hint("use --may %s:%s", verb, name)
	}
	return nil
}

// delegateByScope adds or removes the scope that makes a device a delegate of an instance.
func (c *Client) delegateByScope(ctx context.Context, au *crdt.Author, d crdt.Device, name string, allow bool) (err error) {
	if d.MayUseVolumes() && !allow {
		return usererr.Errorf(api.ExitUsage, "the key %s has the scope all, which includes %s", d.Key, name).
			Hint("give it narrower scopes: form key device add %s --may read", d.Key)
	}
	words := slices.DeleteFunc(d.May.Words(), func(w string) bool { return w == crdt.ScopeDeploy+name })
	if allow {
		words = append(words, crdt.ScopeDeploy+name)
	} else if len(words) == 0 {
		return usererr.Errorf(api.ExitUsage, "%s%s is the only scope of the key %s", crdt.ScopeDeploy, name, d.Key).
			Hint("to revoke the key: form key device rm %s", d.Key).Hint("or let it only read: form key device add %s --may read", d.Key)
	}
	if d.May, err = crdt.NewScopes(words...); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err)
	}
	return c.signDevice(ctx, au, d)
}

func (c *Client) signDevice(ctx context.Context, au *crdt.Author, d crdt.Device) error {
	return c.changeDevice(ctx, au, d.Key, func() ([][]byte, error) {
		raws, err := au.SetDevice(d)
		switch {
		case errors.Is(err, crdt.ErrNotFound):
			return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to list your devices: form key device ls")
		case errors.Is(err, crdt.ErrInvalid):
			return nil, usererr.Errorf(api.ExitUsage, "%w", err)
		case err != nil:
			return nil, ExplainSignError("change a device", "", err)
		}
		return raws, nil
	})
}

func (c *Client) submitInBatches(ctx context.Context, raws [][]byte) error {
	for batch := range slices.Chunk(raws, submitBatch) {
		if _, err := c.API().Submit(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// submitBatch is the number of statements per request. Even the largest statements then fit the
// size limit of a request.
const submitBatch = 64

// RemoveDevice revokes a device for good. It returns the IDs of the instances that had it as a
// delegate.
func (c *Client) RemoveDevice(ctx context.Context, key stmt.Key) (instances []string, err error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	var ids []string
	err = c.changeDevice(ctx, au, key, func() (more [][]byte, err error) {
		raws, gone := au.RemoveDevice(key)
		if gone != nil && !errors.Is(gone, crdt.ErrNotFound) {
			return nil, ExplainSignError("remove a device", "", gone)
		}
		ids, more, err = au.Undelegate(key)
		switch {
		case err != nil:
			return nil, ExplainSignError("remove the device from the delegates", "", err)
		case gone != nil && len(ids) == 0:
			return nil, usererr.Errorf(api.ExitNotFound, "%w", gone).Hint("to list your devices: form key device ls")
		}
		return append(raws, more...), nil
	})
	if err != nil {
		return nil, err
	}
	var names []string
	for _, s := range au.Instances() {
		if slices.Contains(ids, s.ID) {
			names = append(names, s.Name)
		}
	}
	if len(ids) > 0 {
		progress.Note(ctx, KindMembers, "the key is no longer a delegate of %s", strings.Join(names, ", "))
	}
	return ids, nil
}

// LogsInByExec reports whether the caller is a limited key that may run commands in an instance whose SSH
// keys lack the caller's.
func (c *Client) LogsInByExec(ctx context.Context, i api.Instance) (bool, error) {
	key, err := c.Key()
	if err != nil {
		return false, err
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return false, err
	}
	if d, _ := findDevice(au, stmt.KeyOf(key)); !d.MayRunCommands(cmp.Or(i.RunsIn, i.Name)) {
		return false, nil
	}
	if key, err = keystore.SSHKey(key); err != nil {
		return false, err
	}
	own, err := keystore.AuthorizedKey(key)
	return !slices.Contains(i.Spec.SSHKeys, own), err
}

// RequireReader fails if the caller has a limited key that may not read the instance of this name; see
// [api.Caller.CheckRead].
func (c *Client) RequireReader(ctx context.Context, name string) error {
	if c.cfg.ActsFor.IsZero() {
		return nil
	}
	key, err := c.Key()
	if err != nil {
		return err
	}
	v, err := c.ownerView(ctx, c.cfg.ActsFor)
	if err != nil {
		return err
	}
	if _, listed := v.Device(c.cfg.ActsFor, stmt.KeyOf(key)); !listed { // only a socket lets such a key get this far
		return c.explainUnlistedKey(ctx, stmt.KeyOf(key))
	}
	return api.Caller{Owner: c.cfg.ActsFor, Device: stmt.KeyOf(key)}.CheckRead(v, name)
}
