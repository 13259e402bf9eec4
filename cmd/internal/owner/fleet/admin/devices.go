package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// SetDevice lets a key act for the owner, or describes such a device anew. A device that has scopes
// keeps them if d has none. A device with scopes keeps its name and its mesh key in the same way.
func SetDevice(ctx context.Context, c *client.Client, d crdt.Device) error {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	if old, known := client.FindDevice(au, d.Key); known && (d.May != "" || old.May != "") {
		d.May, d.Name = cmp.Or(d.May, old.May), cmp.Or(d.Name, old.Name)
		if mayUseMesh(d) {
			d.MeshKey = cmp.Or(d.MeshKey, old.MeshKey)
		}
	}
	if !d.MeshKey.IsZero() && !mayUseMesh(d) {
		return usererr.Errorf(api.ExitUsage, "--mesh: a key that may only %s reaches no port", d.May).Hint("add --may shell:APP, with the name of an instance")
	}
	if err := checkScopes(ctx, c, au, d); err != nil {
		return err
	}
	return signDevice(ctx, c, au, d)
}

// NoteDeviceTicket tells how a device connects, and returns its ticket. One with an invite would let the device become
// an owner of its own, and so outlast its removal.
func NoteDeviceTicket(ctx context.Context, c *client.Client) (string, error) {
	owner, err := c.Owner()
	if err != nil {
		return "", err
	}
	t, err := AddressTicket(ctx, c)
	var bases []api.Base
	if err == nil {
		bases, err = packs.Bases(ctx, c)
	}
	if err != nil {
		return "", fmt.Errorf("the device is listed, but has no ticket yet: %w", err)
	}
	t.BasePublishers = slices.Clone(t.BasePublishers)
	for _, b := range bases { // the device builds on the owner's bases, which the owner may trust by a kit or a local node
		if b.Trusted && len(t.BasePublishers) < stmt.MaxBootstrap && !slices.Contains(t.BasePublishers, b.Publisher) {
			t.BasePublishers = append(t.BasePublishers, b.Publisher)
		}
	}
	progress.Note(ctx, client.KindMembers, "set these on the device; the ticket has only addresses, and admits nobody:\nFORM_OWNER=%s\nFORM_TICKET=%s", owner, t)
	return t.String(), nil
}

// Devices lists the keys that act for the owner.
func Devices(ctx context.Context, c *client.Client) ([]crdt.Device, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(au.Devices()), func(d crdt.Device) bool { return d.Node }), nil
}

func mayUseMesh(d crdt.Device) bool {
	return d.MayReachNodes() || strings.Contains(string(d.May), crdt.ScopeShell)
}

// checkScopes refuses a new scope for an instance that does not exist, which is probably a typing error.
func checkScopes(ctx context.Context, c *client.Client, au *crdt.Author, d crdt.Device) error {
	old, _ := client.FindDevice(au, d.Key)
	for _, word := range d.May.Words() {
		verb, app, named := strings.Cut(word, ":")
		if !named || slices.Contains(old.May.Words(), word) || slices.ContainsFunc(au.Instances(), func(s appspec.Spec) bool { return s.Name == app }) {
			continue
		}
		i, _, err := c.Find(ctx, client.Ref{Text: app, Name: app, Slot: -1})
		if err != nil || i.Owner != au.Owner() {
			return usererr.Errorf(api.ExitNotFound, "--may %s: you have no instance named %s", word, app).Hint("to list your instances: {form ls}")
		}
		name := cmp.Or(i.RunsIn, i.Name)
		return usererr.Errorf(api.ExitUsage, "--may %s: a scope names a whole instance, and this one is called %s", word, name).Hint("use --may %s:%s", verb, name)
	}
	return nil
}

// delegateByScope adds or removes the scope that makes a device a delegate of an instance.
func delegateByScope(ctx context.Context, c *client.Client, au *crdt.Author, d crdt.Device, name string, allow bool) (err error) {
	if d.MayUseVolumes() && !allow {
		return usererr.Errorf(api.ExitUsage, "the key %s has the scope all, which includes %s", d.Key, name).
			Hint("give it narrower scopes: {form key device add %s --may read}", d.Key)
	}
	words := slices.DeleteFunc(d.May.Words(), func(w string) bool { return w == crdt.ScopeDeploy+name })
	if allow {
		words = append(words, crdt.ScopeDeploy+name)
	} else if len(words) == 0 {
		return usererr.Errorf(api.ExitUsage, "%s%s is the only scope of the key %s", crdt.ScopeDeploy, name, d.Key).
			Hint("to revoke the key: {form key device rm %s}", d.Key).Hint("or let it only read: {form key device add %s --may read}", d.Key)
	}
	if d.May, err = crdt.NewScopes(words...); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err)
	}
	return signDevice(ctx, c, au, d)
}

func signDevice(ctx context.Context, c *client.Client, au *crdt.Author, d crdt.Device) error {
	return edit.ChangeDevice(ctx, c, au, d.Key, func() ([][]byte, error) {
		raws, err := au.SetDevice(d)
		switch {
		case errors.Is(err, crdt.ErrNotFound):
			return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to list your devices: {form key device ls}")
		case errors.Is(err, stmt.ErrInvalid):
			return nil, usererr.Errorf(api.ExitUsage, "%w", err)
		case errors.Is(err, crdt.ErrQuota):
			return nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint("remove a device that you no longer use: {form key device ls}, {form key device rm}")
		case err != nil:
			return nil, client.ExplainSignError("change a device", "", err)
		}
		return raws, nil
	})
}

// RemoveDevice revokes a device for good. It returns the IDs of the instances that had it as a
// delegate.
func RemoveDevice(ctx context.Context, c *client.Client, key stmt.Key) (instances []string, err error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	var ids []string
	err = edit.ChangeDevice(ctx, c, au, key, func() (more [][]byte, err error) {
		raws, gone := au.RemoveDevice(key)
		if gone != nil && !errors.Is(gone, crdt.ErrNotFound) {
			return nil, client.ExplainSignError("remove a device", "", gone)
		}
		ids, more, err = au.Undelegate(key)
		switch {
		case err != nil:
			return nil, client.ExplainSignError("remove the device from the delegates", "", err)
		case gone != nil && len(ids) == 0:
			return nil, usererr.Errorf(api.ExitNotFound, "%w", gone).Hint("to list your devices: {form key device ls}")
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
		progress.Note(ctx, client.KindMembers, "the key is no longer a delegate of %s", strings.Join(names, ", "))
	}
	members, err := c.API().Members(ctx)
	if slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == key && !m.Removed }) {
		progress.Note(ctx, client.KindMembers, "the key has also joined as an owner of its own, which reads nothing of yours\n"+
			"hint: the founder ends that too: {form member rm %s}", key)
	}
	return ids, err
}

// LogsInByExec reports whether the caller is a limited key that may run commands in an instance whose SSH
// keys lack the caller's.
func LogsInByExec(ctx context.Context, c *client.Client, i api.Instance) (bool, error) {
	key, err := c.Key()
	if err != nil {
		return false, err
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return false, err
	}
	if d, _ := client.FindDevice(au, stmt.KeyOf(key)); !d.MayRunCommands(cmp.Or(i.RunsIn, i.Name)) {
		return false, nil
	}
	if key, err = keystore.SSHKey(key); err != nil {
		return false, err
	}
	own, err := keystore.AuthorizedKey(key)
	return !slices.Contains(i.Spec.SSHKeys, own), err
}

// Delegate lets a key change an instance, or with allow false no longer. If the key has scopes, it
// changes those too.
func Delegate(ctx context.Context, c *client.Client, i api.Instance, key stmt.Key, allow bool) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	au, err := c.LoadAuthorFor(ctx, i.ID)
	if err != nil {
		return err
	}
	if d, _ := client.FindDevice(au, key); d.May != "" {
		if au, err = c.LoadAuthor(ctx); err != nil { // scopes may change any instance
			return err
		}
		return delegateByScope(ctx, c, au, d, i.Name, allow)
	}
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) {
		s.Delegates = slices.DeleteFunc(s.Delegates, func(k stmt.Key) bool { return k == key })
		if allow {
			s.Delegates = append(s.Delegates, key)
		}
	})
}
