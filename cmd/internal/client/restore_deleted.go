package client

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// RestoreDeleted ships the pack of a deleted instance again, and gives it the volumes that a node has
// kept. Its settings and secrets were deleted, so its app is held until the secrets are set.
func (c *Client) RestoreDeleted(ctx context.Context, h Ref, to RestoreTarget) (Restored, error) {
	if to.Name == "" {
		var err error
		if to.Name, err = c.nameOfDeleted(ctx, h, to.Command); err != nil {
			return Restored{}, err
		}
	}
	p := &RestorePlan{target: to}
	pending, err := c.findResumable(ctx, p)
	if e, ok := errors.AsType[*usererr.Error](err); ok && p.Instance.ID != "" {
		if left, _, _ := c.surveyDeleted(ctx); slices.ContainsFunc(left, h.ownedVolumes) { // an error only loses a hint
			e.Hint("to restore under another name: form restore --deleted %s --name %s-old", cmp.Or(h.Text, h.Name), h.Name)
		}
	}
	if err != nil {
		return Restored{}, err
	}
	var left deletedVolumes
	if i := p.Instance; i.ID == "" {
		left, err = c.findDeleted(ctx, h, to.AcceptLoss)
	} else {
		var spec crdt.Spec
		_, spec, err = c.loadSpec(ctx, i)
		left.LeftVolumes = api.LeftVolumes{ID: pending.ID, Pack: i.Pack, Secrets: spec.HeldFor}
	}
	if err != nil {
		return Restored{}, err
	}
	p.deleted, p.Source = &left, backup.Manifest{Pack: left.Pack, Replicas: 1, Settings: &backup.Settings{SecretNames: left.Secrets}}
	if err = c.verifyDeletedSource(ctx, p, h); err == nil {
		err = c.planConfidentialRestore(ctx, p)
	}
	if err == nil {
		err = c.planNewInstance(ctx, p)
	}
	if err != nil {
		return Restored{}, err
	}
	if p.hosts, err = c.chooseHostsOfDeleted(ctx, p); err != nil {
		return Restored{}, err
	}
	if to.On != nil { // the command that resumes this one may lack --on
		c.rememberChoice(ctx, left.instanceID(), p.Name, p.hosts)
	}
	if known, err := c.carryOutRestores(ctx, left.node); err != nil {
		return Restored{}, err
	} else if !known && len(to.Secrets) == 0 && c.isComposeService(ctx, left.Pack) {
		p.HeldFor = []string{crdt.UnknownSecrets} // an older node does not record the names
	} else if !known && len(to.Secrets) == 0 {
		progress.Note(ctx, KindSecrets, "%s is a new instance, so its app starts without secrets, such as passwords\n"+
			"hint: to set one, also while this command waits: form secret set %[1]s KEY (add --env for a variable), then form manage restart %[1]s", p.Name)
	}
	return c.ApplyRestore(ctx, p)
}

// nameOfDeleted returns the name under which a deleted instance returns. If h is an ID, that is the name
// which the instance had, unless another instance has taken it.
func (c *Client) nameOfDeleted(ctx context.Context, h Ref, command string) (string, error) {
	if !looksLikeID(h.Name) {
		return h.Name, nil
	}
	last, _, historyErr := c.lastEventOfDeleted(ctx, h.Name) // has the name also once a resumed restore has taken the volumes
	left, _, err := c.surveyDeleted(ctx)
	name := last.Name
	if at := slices.IndexFunc(left, h.ownedVolumes); at >= 0 {
		name = cmp.Or(left[at].Name, name)
	}
	if err = cmp.Or(err, historyErr); err != nil || !stmt.IsLabel(name) || name == h.Name {
		return h.Name, err
	}
	p := &RestorePlan{target: RestoreTarget{Name: name, Command: command}}
	if _, err := c.findResumable(progress.WithObserver(ctx, func(progress.Event) {}), p); err != nil && p.Instance.ID != "" {
		progress.Note(ctx, KindRestore, "another instance is now named %s, so this one is named after its ID; --name chooses another name", name)
		return h.Name, nil
	}
	return name, nil // the restore repeats the check, and reports other errors
}

// chooseHostsOfDeleted returns the hosts of a restored instance: the caller's, or else those that it had.
// They must include the node that has kept its volumes. A resumed restore without a choice keeps the
// instance on that node.
func (c *Client) chooseHostsOfDeleted(ctx context.Context, p *RestorePlan) (hosts hostChoice, err error) {
	s := crdt.Spec{Name: p.Name}
	if s.Owner, err = c.Owner(); err != nil {
		return hosts, err
	}
	if p.target.On == nil {
		if hosts, err = c.recallHosts(p.deleted.instanceID()); err != nil {
			return hosts, err
		}
	}
	if !hosts.isMade() {
		if hosts, err = c.chooseHosts(ctx, p.target.On, s, p.grant, true); err == nil && p.target.On == nil && p.Instance.ID == "" {
			err = c.requireRecordedHosts(ctx, p, hosts)
		}
		if err != nil {
			return hosts, err
		}
	}
	if begun := p.Instance.Spec; !hosts.isMade() && begun.Labels[crdt.HostsLabel] != "" {
		hosts.keys = begun.Operators
	}
	if !hosts.isMade() && p.from != nil {
		return hosts, usererr.Errorf(api.ExitUsage, "%s is confidential, and this machine does not know its hosts; nothing was restored", p.Name).
			Hint("name the nodes that you trust, by their peer IDs: --on NODE,…")
	}
	if hosts.apply(&s); p.Instance.ID != "" {
		return hosts, nil
	}
	if p.from != nil {
		if isHost, err := c.verifyHosts(ctx, s); err != nil {
			return hosts, err
		} else if !isHost(p.deleted.node) {
			return hosts, usererr.Errorf(api.ExitFailed, "the node %s offers the volumes, and is not one of the hosts; nothing was restored", p.deleted.node).
				Hint("if you trust that node with the key of %s, add its peer ID to --on", p.Name)
		}
	}
	list, err := c.listHosts(ctx, s)
	if n, _ := list.find(p.deleted.node); err == nil && !list.allows(n) {
		name := c.NodeName(ctx, n.Key)
		return hosts, usererr.Errorf(api.ExitFailed, "the volumes are on %s, which is not one of the hosts; nothing was restored", name).
			Hint("add --on %s; afterwards, form manage update %s --on NODE moves the instance", name, p.Name)
	}
	return hosts, cmp.Or(err, c.checkExposure(ctx, s, privateData(false, true), true, "run the command with"))
}

func (c *Client) isComposeService(ctx context.Context, pack string) (is bool) {
	_ = c.WithStore(ctx, func(s *store.Store) error { // the ship that follows reports a broken store
		root := c.findRoot(ctx, s, pack)
		is = root != nil && root.Run.Project != ""
		return nil
	})
	return is
}
