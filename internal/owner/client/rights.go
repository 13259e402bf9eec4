package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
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
	limited, err := c.hasLimitedKey()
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
	v, err := c.ownerView(ctx, c.cfg.ActsFor)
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
	return api.Problemf(api.ExitNotAllowed, "%s is not a key of its owner", key).WithCode(codes.NotDevice).
		WithHint("the owner can add it: form key device add " + key.String() + " --may read")
}

// HostsForOtherOwner returns the caller's default hosts in words that mean the same for another owner. It
// fails unless one of those hosts is alive and accepts that owner's instances.
func (c *Client) HostsForOtherOwner(ctx context.Context, other stmt.Key) (Hosts, error) {
	choice, err := c.resolveHosts(ctx, c.cfg.Hosts, nil, nil)
	if err != nil {
		return nil, err
	}
	list, err := c.listHosts(ctx, crdt.Spec{Owner: other, Operators: choice.keys})
	if err != nil {
		return nil, err
	}
	accepts := func(n api.Node) bool { return n.Live != "dead" && !n.Draining && plan.Welcomes(n.Labels, &list.spec) }
	if !slices.ContainsFunc(list.allowed(), accepts) {
		which := "no node"
		if len(choice.keys) > 0 {
			which = "none of your kit's hosts"
		}
		return nil, usererr.Errorf(api.ExitNotAllowed, "%s runs the instances of another owner", which).
			Hint("on a node that should run them, %s, then run: %s", acceptMembers, restartFormd)
	}
	if choice.isAny {
		return Hosts{AnyHost}, nil
	}
	var hosts Hosts
	for _, k := range choice.keys {
		hosts = append(hosts, k.String())
	}
	return hosts, nil
}
