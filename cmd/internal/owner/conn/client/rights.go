package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Rights say what a key may do with at least one instance of its owner. They help a front end to offer
// only what can work; the nodes decide.
type Rights struct {
	Read    bool `json:"read"`    // see logs and events
	Usage   bool `json:"usage"`   // see the usage of all instances
	Deploy  bool `json:"deploy"`  // ship, scale, restart and roll back
	Shell   bool `json:"shell"`   // run commands
	Volumes bool `json:"volumes"` // create and restore checkpoints
	Own     bool `json:"own"`     // create and delete instances

	// Deploys and Shells name the instances to which Deploy and Shell apply. With Volumes, both apply to all.
	// Only [Client.Rights] fills them.
	Deploys []string `json:"deploys,omitempty"`
	Shells  []string `json:"shells,omitempty"`
}

// OwnersRights are those of an owner's own key.
var OwnersRights = Rights{Read: true, Usage: true, Deploy: true, Shell: true, Volumes: true, Own: true}

// RightsOf returns the rights of a limited key with these scopes.
func RightsOf(may crdt.Scopes) Rights {
	d := crdt.Device{May: may}
	has := func(verb string) bool {
		return d.MayUseVolumes() || slices.ContainsFunc(may.Words(), func(w string) bool { return strings.HasPrefix(w, verb) })
	}
	return Rights{Read: true, Usage: d.MayReadAll(), Deploy: has(crdt.ScopeDeploy), Shell: has(crdt.ScopeShell), Volumes: d.MayUseVolumes()}
}

// Rights returns the present rights of the caller's key, from the owner's signed statements.
func (c *Client) Rights(ctx context.Context) (Rights, error) {
	limited, err := c.HasLimitedKey()
	if err != nil {
		return Rights{}, err
	}
	if !limited {
		if _, err := c.API().Health(ctx); err != nil { // nodes drop a removed owner
			return Rights{}, err
		}
		return OwnersRights, nil
	}
	key, err := c.Key()
	if err != nil {
		return Rights{}, err
	}
	v, err := c.OwnerView(ctx, c.cfg.ActsFor)
	if err != nil {
		return Rights{}, err
	}
	d, listed := v.Device(c.cfg.ActsFor, stmt.KeyOf(key))
	if !listed {
		return Rights{}, c.explainUnlistedKey(ctx, stmt.KeyOf(key))
	}
	r := RightsOf(d.May)
	for _, s := range v.InstancesOf(c.cfg.ActsFor) {
		if slices.Contains(s.Delegates, d.Key) {
			r.Deploy, r.Deploys = true, append(r.Deploys, s.Name)
		}
		if d.MayRunCommands(s.Name) {
			r.Shells = append(r.Shells, s.Name)
		}
	}
	return r, nil
}

// explainUnlistedKey tells a revoked key from one that the owner has not added yet.
func (c *Client) explainUnlistedKey(ctx context.Context, key stmt.Key) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	if err := au.CheckNotRevoked(); err != nil {
		return codes.NotDevice.Wrap(err)
	}
	return explainProblem(api.Problemf(api.ExitNotAllowed, "%s is not a key of its owner", key).WithCode(codes.NotDevice)).
		Hint("the owner can add it: {form key device add %s --may read}", key)
}

// RequireOwnersKey refuses a limited key before it signs anything. Hosts would refuse it later.
func (c *Client) RequireOwnersKey(verb string) error {
	key, err := c.Key()
	if err == nil && !c.cfg.ActsFor.IsZero() && c.cfg.ActsFor != stmt.KeyOf(key) {
		return usererr.Errorf(api.ExitNotAllowed, "a %s needs the owner's own key, and this is a limited key", verb).
			Hint(UseOwnersKey)
	}
	return err
}

// FindDevice returns the owner's device with this key.
func FindDevice(au *crdt.Author, key stmt.Key) (crdt.Device, bool) {
	return lists.Find(au.Devices(), func(d crdt.Device) bool { return d.Key == key })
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
	v, err := c.OwnerView(ctx, c.cfg.ActsFor)
	if err != nil {
		return err
	}
	if _, listed := v.Device(c.cfg.ActsFor, stmt.KeyOf(key)); !listed { // only a socket lets such a key get this far
		return c.explainUnlistedKey(ctx, stmt.KeyOf(key))
	}
	return api.Caller{Owner: c.cfg.ActsFor, Device: stmt.KeyOf(key)}.CheckRead(v, name)
}

// RemovalNotice explains to a removed owner why the instances are gone. It returns nil if the owner
// was not removed or the node cannot tell. form doctor splits the text at "; ".
func (c *Client) RemovalNotice(ctx context.Context, owner stmt.Key) advice.Text {
	list, err := c.API().Members(ctx)
	if err != nil {
		c.cfg.Logger.Debug("members", "err", err)
		return nil
	}
	if !slices.ContainsFunc(list, func(m api.Member) bool {
		return m.Key == owner && (m.Removed || m.CanReturn) && !slices.Contains(m.Roles, string(stmt.RoleOwner))
	}) {
		return nil
	}
	return advice.Textf("your key was removed from this network, so your instances do not run; to bring them back, run this on a node that has the root key: {form member add %s}", owner)
}

// HasLimitedKey reports whether the caller acts for an owner with another key than the owner's.
func (c *Client) HasLimitedKey() (bool, error) {
	if c.cfg.ActsFor.IsZero() {
		return false, nil
	}
	key, err := c.Key()
	return err == nil && stmt.KeyOf(key) != c.cfg.ActsFor, err
}
