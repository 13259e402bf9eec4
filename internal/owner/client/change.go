package client

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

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
	au, err := crdt.NewDelegate(key, owner, network, state.Statements)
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

// WarnQuota warns if the owner's quota blocks a change. The change is already signed, so a failed
// check is not an error.
func (c *Client) WarnQuota(ctx context.Context, instance string) {
	i, err := c.API().Instance(ctx, instance)
	if err != nil {
		c.cfg.Logger.Debug("cannot read the status after a change", "err", err)
		return
	}
	if i.Code == codes.OverQuota {
		progress.Warn(ctx, KindQuota, "%s: %s", i.Name, i.Reason)
	}
}

// Change signs and submits what mutate changes in the spec of one of the caller's instances.
// It may call mutate several times.
func (c *Client) Change(ctx context.Context, i api.Instance, mutate func(*crdt.Spec)) error {
	return c.signNext(ctx, i, edit{change: mutate})
}

// changeWithSecrets is Change for a mutate that depends on the instance's secrets.
func (c *Client) changeWithSecrets(ctx context.Context, i api.Instance, mutate func(*crdt.Spec, []crdt.Secret)) error {
	return c.signNext(ctx, i, edit{}.withSecrets(mutate))
}

// ExplainSignError adds a hint for a device or delegate whose key may not sign the change.
func ExplainSignError(doing, name string, err error) error {
	switch {
	case errors.Is(err, crdt.ErrNotOwner):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint(useOwnersKey)
	case errors.Is(err, stmt.ErrAuthority):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("the owner can allow it: form manage delegate %s KEY", name)
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// RequireOwner fails unless the caller is, or acts for, the instance's owner.
func (c *Client) RequireOwner(i api.Instance) error {
	me, err := c.Owner()
	if err != nil && c.cfg.Keyless {
		return usererr.Errorf(api.ExitNotFound, "%s belongs to %s; this command needs that owner's key, and this machine has no key", i.Name, i.Owner).
			Hint("run it on the machine with the owner's kit, or set FORM_KEY_FILE").
			Hint("on a node, these work without a key: form ls, form status %s, form manage explain %s", i.Name, i.Name)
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
func FindSpec(au *crdt.Author, id string) (crdt.Spec, bool) {
	for _, s := range au.Instances() {
		if s.ID == id {
			return s, true
		}
	}
	return crdt.Spec{}, false
}

// Stop stops an instance's VMs and keeps their disks.
func (c *Client) Stop(ctx context.Context, i api.Instance) error {
	return c.Change(ctx, i, func(s *crdt.Spec) { setRunning(ctx, s, i, false) })
}

// Start starts a stopped instance. For one that is not stopped, it ends the waits that only the owner
// can judge: for secrets whose names are unknown, and for the backups of further replicas.
func (c *Client) Start(ctx context.Context, i api.Instance) error {
	if err := supplyIdleReplicas(ctx, c, i); err != nil {
		return err
	}
	e := edit{restarts: i.HasCode(codes.SwitchedOff)} // its spec is running already, so only this tells its node
	return c.signNext(ctx, i, e.withSecrets(func(s *crdt.Spec, have []crdt.Secret) {
		if s.Phase != crdt.PhaseStopped {
			maps.DeleteFunc(s.Restores, func(slot int, r crdt.Restore) bool { return r == notBegun || isFutile(r, i, slot) })
			updateHold(s, have, []Secret{{Name: crdt.UnknownSecrets}})
			dropRestoresLabel(s)
		}
		setRunning(ctx, s, i, true)
		warnHeld(ctx, i, namesNotIn(s.HeldFor, have))
	}))
}

// supplyIdleReplicas lets replicas start although the caller does not wait for them.
func supplyIdleReplicas(ctx context.Context, c *Client, i api.Instance) error {
	if i.Desired.Phase != string(crdt.PhaseStopped) && !i.HasCode(codes.AwaitsSecrets) {
		return nil
	}
	return supplySecrets(ctx, c, i)
}

// Restart reboots an instance's VMs and keeps their disks. It does not try an undone release again.
func (c *Client) Restart(ctx context.Context, i api.Instance) error {
	if handled, err := c.restartService(ctx, i); handled {
		return err
	}
	if err := supplyIdleReplicas(ctx, c, i); err != nil {
		return err
	}
	return c.signNext(ctx, i, edit{restarts: true, check: requireTrustedServing}.withSecrets(func(s *crdt.Spec, have []crdt.Secret) {
		setRunning(ctx, s, i, true)
		updateHold(s, have, nil)
		warnHeld(ctx, i, namesNotIn(s.HeldFor, have))
	}))
}

// Scale sets the number of replicas. A stopped instance stays stopped.
func (c *Client) Scale(ctx context.Context, i api.Instance, replicas int) error {
	NoteWholeVM(ctx, i)
	return c.Change(ctx, i, func(s *crdt.Spec) { s.Replicas = replicas })
}

// Delegate lets a key change an instance, or with allow false no longer. If the key has scopes, it
// changes those too.
func (c *Client) Delegate(ctx context.Context, i api.Instance, key stmt.Key, allow bool) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	au, err := c.LoadAuthorFor(ctx, i.ID)
	if err != nil {
		return err
	}
	if d, _ := findDevice(au, key); d.May != "" {
		if au, err = c.LoadAuthor(ctx); err != nil { // scopes may change any instance
			return err
		}
		return c.delegateByScope(ctx, au, d, i.Name, allow)
	}
	return c.Change(ctx, i, func(s *crdt.Spec) {
		s.Delegates = slices.DeleteFunc(s.Delegates, func(k stmt.Key) bool { return k == key })
		if allow {
			s.Delegates = append(s.Delegates, key)
		}
	})
}

// Delete deletes instances and their disks, in order. It returns how many it has deleted, also with
// an error.
func (c *Client) Delete(ctx context.Context, list ...api.Instance) (deleted int, err error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return 0, err
	}
	for n, i := range list {
		if err := c.DeleteWith(ctx, au, i.ID); err != nil {
			return n, ExplainSignError("delete "+i.Name, i.Name, err)
		}
		if i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept && len(presentHosts(i)) == 0 {
			progress.Note(ctx, KindDisk, "no node ran %s at the end; if one did earlier, it keeps the volumes for seven days: form restore --deleted %[1]s", cmp.Or(i.RunsIn, i.Name))
		} else if i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept {
			progress.Note(ctx, KindDisk, "nodes keep the volumes of %s for seven days: form restore --deleted %[1]s", cmp.Or(i.RunsIn, i.Name))
		}
	}
	return len(list), nil
}
