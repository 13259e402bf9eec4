package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// Any node may lie. So only the owner's verified statements tell whether an instance is confidential, and the
// caller's machine remembers such instances, in case a node hides one or shows an older spec.

// KindConfidential marks the events about confidential instances.
const KindConfidential progress.Kind = "confidential"

// Unprotected is the text that accompanies all output about an instance that accepts simulated evidence.
const Unprotected = appinfo.Unprotected

// LoadSpecs returns an owner's verified statements without the secrets, and remembers the confidential instances.
func (c *Client) LoadSpecs(ctx context.Context, owner stmt.Key) (*crdt.View, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().OwnerStatements(ctx, owner)
	if err != nil {
		return nil, err
	}
	v := ViewOf(network, stmt.Key{}, WithoutSecrets(network, raws))
	for _, s := range v.InstancesOf(owner) {
		c.LearnSpec(ctx, network, s)
	}
	records, err := c.memory.List(owner)
	for _, r := range records {
		if !r.Deleted && v.Deleted(owner, r.ID) {
			c.remember(ctx, owner, r.ID, c.IsOwn(owner), func(r *grant.Record) { r.Deleted = true })
		}
	}
	return v, err
}

// WithoutSecrets returns the statements that are well formed and are no secrets.
func WithoutSecrets(network stmt.NetworkID, raws [][]byte) [][]byte {
	return slices.DeleteFunc(slices.Clone(raws), func(raw []byte) bool {
		st, err := stmt.Peek(raw, network)
		return err != nil || st.Kind == stmt.KindSecret
	})
}

// IsOwn reports whether the caller is this owner or acts for it.
func (c *Client) IsOwn(owner stmt.Key) bool {
	me, err := c.Owner()
	return err == nil && me == owner
}

// LearnSpec takes note of a spec that is verified, or that a node has accepted from this client.
func (c *Client) LearnSpec(ctx context.Context, network stmt.NetworkID, s appspec.Spec) {
	if old, has := c.specs.Load(s.ID); !has || old.(appspec.Spec).Generation <= s.Generation {
		c.specs.Store(s.ID, s)
	}
	if !s.IsConfidential() {
		return
	}
	_, isTask := appinfo.TaskOf(s.Env, s.Labels)
	c.remember(ctx, s.Owner, s.ID, !isTask && c.IsOwn(s.Owner), func(r *grant.Record) {
		r.Learn(s, network, NamesOf(s))
		r.Project = cmp.Or(s.Env[appinfo.ProjectVariable], r.Project)
	})
}

// ForgetSpec frees the memory for the spec of a deleted instance.
func (c *Client) ForgetSpec(id string) {
	c.specs.Delete(id)
	c.changedAt.Delete(id)
}

// LearnSigned is LearnSpec for a spec that au has signed, and that a node has accepted.
func (c *Client) LearnSigned(ctx context.Context, au *crdt.Author, id string) error {
	network, err := c.Network(ctx)
	if s, exists := FindSpec(au, id); exists && err == nil {
		c.LearnSpec(ctx, network, s)
	}
	return err
}

// remember only warns if it fails, because a kit may be read-only.
func (c *Client) remember(ctx context.Context, owner stmt.Key, id string, isLasting bool, change func(*grant.Record)) {
	if err := c.memory.Update(owner, id, isLasting, change); err != nil {
		progress.Warn(ctx, KindConfidential, "this machine cannot remember the confidential instance %s, so a node could later hide it: %v", id, err)
	}
}

// VerifiedSpec returns the signed spec of one of the caller's instances. It may be as old as the Client.
func (c *Client) VerifiedSpec(ctx context.Context, id string) (appspec.Spec, error) {
	if _, has := c.specs.Load(id); !has {
		owner, err := c.Owner()
		if err == nil {
			_, err = c.LoadSpecs(ctx, owner)
		}
		if err != nil {
			return appspec.Spec{}, err
		}
	}
	if s, has := c.specs.Load(id); has {
		return s.(appspec.Spec), c.checkQuery(s.(appspec.Spec))
	}
	return appspec.Spec{}, usererr.Errorf(api.ExitNotFound, "the connected node has no signed spec of the instance %.40q, so nothing was sent to it", id).
		Hint("unless the instance was just deleted, distrust that node, and choose another with --peer")
}

// KnownSpec returns the spec of an instance that this Client has already verified, or the zero value. It asks no node.
func (c *Client) KnownSpec(id string) appspec.Spec {
	s, _ := c.specs.Load(id)
	spec, _ := s.(appspec.Spec)
	return spec
}

// KnownGrant returns the grant of KnownSpec, or nil.
func (c *Client) KnownGrant(id string) *appspec.Grant { return c.KnownSpec(id).Grant }

// RequireCurrent fails if this machine knows a later grant of an instance than the one in a verified spec. The
// earlier one may accept what the owner has taken back since.
func (c *Client) RequireCurrent(s appspec.Spec) error {
	if !s.IsConfidential() {
		return nil
	}
	if s.Grant == nil {
		return usererr.Errorf(api.ExitFailed, "%s is confidential, and this version of form cannot read its grant", s.Name).Hint("upgrade form")
	}
	r, err := c.memory.Get(s.Owner, s.ID)
	if err != nil || !r.Deleted && s.Epoch >= r.Epoch {
		return err
	}
	return usererr.Errorf(api.ExitFailed,
		"the connected node shows an older state of the confidential instance %s than this machine has seen; nothing was changed", s.Name).
		Hint("try again in a moment, or choose another node with --peer").
		Hint("if all nodes have lost the later state, delete %s", c.memory.File(s.Owner, s.ID))
}

// RecordsCalled returns the confidential instances that a word may mean, and that are not known to be deleted.
func (c *Client) RecordsCalled(ctx context.Context, owner stmt.Key, word string) ([]grant.Record, error) {
	records, err := c.memory.List(owner)
	if err != nil || len(records) == 0 {
		return nil, err
	}
	network, err := c.Network(ctx)
	isPinned := c.Ticket() != nil && c.Ticket().Network() == network // otherwise the node may pretend another network
	return slices.DeleteFunc(records, func(r grant.Record) bool {
		return r.Deleted || !r.IsCalled(word) || isPinned && r.Network != network.String()
	}), err
}

// CheckName fails if a word stands for a confidential instance that v lacks, or if the node offers another instance
// for it. id is that instance. It is "" for a new one, which is confidential if mayBeNew.
func (c *Client) CheckName(ctx context.Context, v *crdt.View, owner stmt.Key, word, id string, mayBeNew bool) error {
	records, err := c.RecordsCalled(ctx, owner, word)
	if err != nil || len(records) == 0 {
		return err
	}
	for _, r := range records {
		if _, exists := v.Instance(r.ID); !exists {
			return usererr.Errorf(api.ExitNotAllowed, "%s is confidential (%s), but the connected node shows neither that instance nor its deletion; nothing was sent",
				word, r.ID).
				Hint("choose another node with --peer").Hint("if the instance no longer exists, or belongs to another network, delete %s", c.memory.File(owner, r.ID))
		}
	}
	if mayBeNew || slices.ContainsFunc(records, func(r grant.Record) bool { return r.ID == id }) {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed, "%s is confidential (%s), but the connected node offers %s in its place; nothing was sent",
		word, records[0].ID, cmp.Or(id, "an ordinary instance")).
		Hint("distrust that node, and choose another with --peer")
}

// WithVerifiedFields replaces what a node says about an instance's confidentiality by what this Client has verified.
func (c *Client) WithVerifiedFields(i api.Instance) api.Instance {
	s := c.KnownSpec(i.ID)
	i.Locked = c.RunsLocked(s, i.Replicas)
	if i.Confidential, i.Simulated = s.IsConfidential(), s.Grant != nil && s.Grant.Simulated; i.Confidential {
		// Commands sign these values again.
		i.Owner, i.Pack, i.Spec.SSHKeys, i.Spec.Operators, i.Spec.Voters, i.Spec.Labels = s.Owner, s.Pack, s.SSHKeys, s.Operators, s.Voters, s.Labels
	}
	return i
}

// VerifyInstances applies WithVerifiedFields to a node's list. It verifies the caller's own instances, and those of
// other owners that seem confidential.
func (c *Client) VerifyInstances(ctx context.Context, list []api.Instance) error {
	loaded := map[stmt.Key]bool{}
	for n, i := range list {
		if !loaded[i.Owner] && (i.Confidential || i.Spec.Labels[nodelabel.Confidential] != "" || c.IsOwn(i.Owner)) {
			if _, err := c.LoadSpecs(ctx, i.Owner); err != nil {
				return err
			}
			loaded[i.Owner] = true
		}
		c.LearnLocks(ctx, c.KnownSpec(i.ID))
		list[n] = c.WithVerifiedFields(i)
	}
	return nil
}

// RequireGrantKey refuses a limited key if an instance is confidential, because only the owner signs its grant.
func (c *Client) RequireGrantKey(ctx context.Context, id, doing string) error {
	if limited, err := c.HasLimitedKey(); err != nil || !limited {
		return err
	}
	s, err := c.VerifiedSpec(ctx, id)
	if err != nil || !s.IsConfidential() {
		return err
	}
	return GrantKeyError(s.Name, doing)
}

// GrantKeyError refuses a limited key an action on a confidential instance.
func GrantKeyError(name, doing string) error {
	return usererr.Errorf(api.ExitNotAllowed, "%s is confidential, so %s needs the owner's own key; nothing was changed", name, doing).Hint(UseOwnersKey)
}

// RequireGrantedPack fails if a node names an earlier pack of a confidential instance that this machine has never
// seen in its spec. Any pack that the owner signs gets the instance's key.
func (c *Client) RequireGrantedPack(ctx context.Context, id, pack string) error {
	s, err := c.VerifiedSpec(ctx, id)
	if err != nil || !s.IsConfidential() {
		return err
	}
	r, err := c.memory.Get(s.Owner, id)
	if err != nil || slices.Contains(r.Packs, pack) {
		return err
	}
	return usererr.Errorf(api.ExitNotAllowed,
		"a node reports that %s once ran the pack %s, and this machine cannot verify that; the pack could read all its data, so nothing was changed", s.Name, pack).
		Hint("run the command on the machine that shipped that pack").Hint("or, if you trust the pack, ship it yourself: {form update %s %s}", s.Name, pack)
}
