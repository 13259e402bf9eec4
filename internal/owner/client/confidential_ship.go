package client

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/confidential/attest/hardware"
	"github.com/formthefog/formation/internal/confidential/custody"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// planGrant returns the grant that a ship signs, or nil for an ordinary instance. It keeps the grant's time.
func (c *Client) planGrant(ctx context.Context, p *ShipPlan, owner stmt.Key, name string) (*crdt.Grant, error) {
	r, isConfidential := p.request, p.Root.Run.Confidential != ""
	if records, err := c.recordsCalled(ctx, owner, name); err != nil {
		return nil, err
	} else if len(records) > 0 {
		v, err := c.loadSpecs(ctx, owner)
		if err == nil {
			err = c.guardName(ctx, v, owner, name, p.Before.ID, p.IsNew() && isConfidential)
		}
		if err != nil {
			return nil, err
		}
	}
	if !p.IsNew() {
		if err := cmp.Or(c.requireSameKind(p.Before, p.Root), c.RequireCurrent(p.Before)); err != nil {
			return nil, err
		}
	}
	if !isConfidential && p.IsNew() {
		if err := c.refuseFormerlyConfidential(owner, name, r.Env.Set[ProjectVariable]); err != nil {
			return nil, err
		}
	}
	if !isConfidential {
		return nil, refuseGrantOptions(name, r.Grant)
	}
	if r.Spec != nil && r.Spec.Grant == nil {
		return nil, usererr.Errorf(api.ExitUsage, "the pack of %s is confidential, but its data comes from no confidential instance; nothing was changed", name)
	}
	return changeGrant(name, cmp.Or(cmp.Or(r.Spec, &p.Before).Grant, r.Conditions, custody.NewGrant(time.Now().Unix(), false)), r.Grant)
}

// setGrant writes a grant into the spec of a ship, with the disks that the ship gives up or brings back.
func (p *ShipPlan) setGrant(s *crdt.Spec, g *crdt.Grant) {
	if s.Grant = g; p.request.order != nil {
		p.request.order(s)
	}
	grant.AllowEmpty(s, p.leftSlots...)
	grant.Follow(p.Before, s)
}

func changeGrant(name string, g *crdt.Grant, o grant.Options) (*crdt.Grant, error) {
	if g == nil {
		return nil, refuseGrantOptions(name, o)
	}
	next, err := o.Apply(g)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: %w", name, err)
	}
	return next, nil
}

func refuseGrantOptions(name string, o grant.Options) error {
	if o.IsZero() {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "--allow-simulated, --min-firmware, --chip and --plain-peer apply only to confidential instances, and %s is ordinary; nothing was changed", name).
		Hint("to create a confidential instance, add --confidential, or write CONFIDENTIAL in its Formfile")
}

// requireSameKind refuses an ordinary pack for a confidential instance, and the reverse.
func (c *Client) requireSameKind(s crdt.Spec, root *store.Root) error {
	switch isConfidential := root.Run.Confidential != ""; {
	case s.IsConfidential() && !isConfidential:
		e := usererr.Errorf(api.ExitUsage, "%s is confidential, and this pack is not; an instance never changes between the two, so nothing was changed", s.Name)
		if c.runsLocked(s, nil) {
			return e.Hint("to update it, add --confidential=locked, or write CONFIDENTIAL locked in its Formfile").Hint("to copy its files, first unlock it: ship with --confidential=on")
		}
		return hintCopyFiles(e.Hint("to update it, add --confidential, or write CONFIDENTIAL in its Formfile"), s.Name)
	case !s.IsConfidential() && isConfidential:
		return hintCopyFiles(usererr.Errorf(api.ExitUsage, "%s is ordinary, and this pack is confidential; an instance never changes between the two, so nothing was changed", s.Name), s.Name)
	}
	return nil
}

// changesLock reports whether a release begins or ends CONFIDENTIAL locked. present is the root of the pack of s, or
// nil if no node shows it.
func (c *Client) changesLock(s crdt.Spec, present, next *store.Root) (bool, error) {
	if !s.IsConfidential() {
		return false, nil
	} else if present != nil {
		return isLocked(present) != isLocked(next), nil
	}
	r, err := c.memory.Get(s.Owner, s.ID)
	return slices.Contains(r.Locked, s.Pack) != isLocked(next), err
}

func isLocked(root *store.Root) bool {
	return root != nil && root.Run.Confidential == storerun.ConfidentialLocked
}

// refuseHiddenVariables refuses a locked release with bundled variables, on which its guests would not boot.
func (p *ShipPlan) refuseHiddenVariables(name string) error {
	given, obsolete := p.request.Secrets, obsoleteSecrets(p.had, p.request.Secrets)
	isBundled := slices.ContainsFunc(given, func(s Secret) bool { return s.Env && !s.Remove && storerun.IsVariablesSecret(s.Name) }) ||
		slices.ContainsFunc(p.had, func(s crdt.Secret) bool {
			return s.Env && storerun.IsVariablesSecret(s.Name) && !slices.Contains(obsolete, s.Name)
		})
	if !isBundled || !isLocked(p.Root) {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s cannot be locked: its visitors must see the name of each variable, and those from a compose file or a long --env-file are hidden; nothing was changed", name).
		Hint("leave out locked, or ship it from a Formfile under a new name, with --secret-env NAME for each private variable").
		Hint("in a compose file, environment, env_file and secrets all need hidden variables")
}

func hintCopyFiles(e *usererr.Error, name string) error {
	return e.Hint("to move its data, ship a new instance with --name %s-new, and copy the files: form cp %[1]s:PATH DIR, then form cp DIR %[1]s-new:PATH", name)
}

// checkConfidentialHosts refuses a new confidential instance that could get its key on no node.
func (c *Client) checkConfidentialHosts(ctx context.Context, s crdt.Spec, hasHosts bool) error {
	if s.Grant == nil {
		return nil
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	var able []string
	simulates := false
	for _, n := range nodes {
		if simulates = simulates || n.Labels[plan.TEELabel] == plan.TEESimulated; !grant.Fits(s.Labels, n.Labels) {
			continue
		}
		if isProtected(s.Grant) {
			able = append(able, n.Key.String())
		} else {
			able = append(able, c.NodeName(ctx, n.Key))
		}
	}
	switch {
	case len(able) == 0 && s.Grant.Simulated:
		return usererr.Errorf(api.ExitFailed, "%s is confidential, and no node runs confidential guests; nothing was changed", s.Name).
			Hint("add a node with AMD SEV-SNP, or start one with: formd run --tee simulated")
	case len(able) == 0:
		e := usererr.Errorf(api.ExitFailed, "%s is confidential, and no node has AMD SEV-SNP; nothing was changed", s.Name).Hint("add such a node; to check a machine, run there: form doctor")
		if simulates {
			return e.Hint("to try it on the simulated nodes, UNPROTECTED, add --allow-simulated")
		}
		return e.Hint("to try it UNPROTECTED, start a node with formd run --tee simulated, and add --allow-simulated")
	case !hasHosts && len(s.Operators) == 0 && !s.AnyHost:
		return usererr.Errorf(api.ExitUsage, "%s is confidential, so you must choose its hosts; nothing was changed", s.Name).
			Hint("name the nodes that you trust not to attack their own processors: --on %s", strings.Join(able[:min(len(able), maxShownNodes)], ",")).
			Hint("check each on its own machine, with form node status").Hint("or accept every node: --on %s", AnyHost)
	}
	return nil
}

// refreshGrant returns g with the present time and revocation lists. A limited key cannot sign that, and gets g. The
// ID of i is "" for a new instance, which gets its lists with its first key.
func (c *Client) refreshGrant(ctx context.Context, i api.Instance, g *crdt.Grant) (*crdt.Grant, error) {
	if limited, err := c.hasLimitedKey(); err != nil || limited || g == nil {
		return g, err
	}
	var offered [][]byte
	if i.ID != "" && !g.Simulated {
		for _, report := range c.askForKeyRequests(ctx, i.ID, liveHosts(i), BriefSurveyTimeout) {
			offered = append(offered, report.RevocationLists...)
		}
	}
	next, isCurrent, err := c.withRevocationLists(g, offered)
	if err == nil && !isCurrent && !g.Simulated && i.ID != "" {
		progress.Warn(ctx, KindConfidential, "no host of %s has a current revocation list of AMD, so its guests may accept a certificate that AMD has revoked\n"+
			"hint: let its hosts reach kdsintf.amd.com before the next release", i.Name)
	}
	return next, err
}

func (c *Client) withRevocationLists(g *crdt.Grant, offered [][]byte) (_ *crdt.Grant, isCurrent bool, _ error) {
	vendor := hardware.Cache{Dir: filepath.Join(c.memory.Dir, "amd")}
	if c.memory.Dir == "" {
		dir, err := os.MkdirTemp("", "form-amd-")
		if err != nil {
			return nil, false, err
		}
		defer os.RemoveAll(dir)
		vendor.Dir = dir
	}
	return grant.Refresh(g, time.Now(), offered, vendor)
}

// noteGrant tells what a change of a confidential instance hides, and what it does not.
func noteGrant(ctx context.Context, before, after crdt.Spec) {
	if after.Grant == nil {
		return
	}
	if before.ID == "" {
		progress.Warn(ctx, KindConfidential, "%s is confidential, but its hosts can read its pack, and every member can read its settings and --env values\n"+
			"hint: keep private values in secrets: form secret set %[1]s KEY", after.Name)
	}
	if after.Grant.Simulated && before.ID == "" {
		progress.Warn(ctx, KindConfidential, "%s is %s", after.Name, Unprotected)
	}
}

// noteShip is noteGrant for a ship.
func (c *Client) noteShip(ctx context.Context, p *ShipPlan) {
	if p.After.Grant == nil {
		return
	}
	noteGrant(ctx, p.Before, p.After)
	c.learnLocks(ctx, p.Before)
	noteLock(ctx, p.After.Name, c.runsLocked(p.Before, nil), isLocked(p.Root))
	if !p.IsNew() && p.Before.Grant.Simulated && p.After.Grant.Simulated {
		if _, told := c.toldUnprotected.LoadOrStore(p.Before.ID, true); !told {
			progress.Warn(ctx, KindConfidential, "%s is %s", p.After.Name, Unprotected)
		}
	}
}

// slotsOf lists the slots of a spec.
func slotsOf(s *crdt.Spec) (slots []int) {
	for slot := range s.Replicas {
		slots = append(slots, slot)
	}
	return slots
}

// liveHosts returns the nodes that have a replica, a copy or a vote, without those that are known to be dead.
func liveHosts(i api.Instance) []stmt.Key {
	return slices.DeleteFunc(sortedKeys(presentHosts(i), i.Spec.Voters), func(k stmt.Key) bool {
		return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == k && r.Live == "dead" })
	})
}

func sortedKeys(lists ...[]stmt.Key) []stmt.Key {
	return slices.Compact(slices.SortedFunc(slices.Values(slices.Concat(lists...)), stmt.Key.Compare))
}
