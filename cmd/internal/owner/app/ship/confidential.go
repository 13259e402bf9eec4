package ship

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// planGrant returns the grant that a ship signs, or nil for an ordinary instance. It keeps the grant's time.
func planGrant(ctx context.Context, c *client.Client, p *Plan, owner stmt.Key, name string) (*appspec.Grant, error) {
	r, isConfidential := p.request, p.Root.Run.Confidential != ""
	if records, err := c.RecordsCalled(ctx, owner, name); err != nil {
		return nil, err
	} else if len(records) > 0 {
		v, err := c.LoadSpecs(ctx, owner)
		if err == nil {
			err = c.CheckName(ctx, v, owner, name, p.Before.ID, p.IsNew() && isConfidential)
		}
		if err != nil {
			return nil, err
		}
	}
	if !p.IsNew() {
		if err := cmp.Or(RequireSameKind(c, p.Before, p.Root), c.RequireCurrent(p.Before)); err != nil {
			return nil, err
		}
	}
	if !isConfidential && p.IsNew() {
		if err := refuseFormerlyConfidential(c, owner, name, r.Env.Set[appinfo.ProjectVariable]); err != nil {
			return nil, err
		}
	}
	if !isConfidential {
		return nil, RefuseGrantOptions(name, r.Grant)
	}
	if r.spec != nil && r.spec.Grant == nil {
		return nil, usererr.Errorf(api.ExitUsage, "the pack of %s is confidential, but its data comes from no confidential instance; nothing was changed", name)
	}
	return ChangeGrant(name, cmp.Or(cmp.Or(r.spec, &p.Before).Grant, r.Conditions, custody.NewGrant(time.Now().Unix(), false)), r.Grant)
}

// refuseFormerlyConfidential fails if this machine has known a confidential instance of this name or compose project,
// also a deleted one. Its owner may have forgotten a flag, and would give the same secrets to any host.
func refuseFormerlyConfidential(c *client.Client, owner stmt.Key, name, project string) error {
	records, err := c.Memory().List(owner)
	if err != nil {
		return err
	}
	for _, r := range records {
		switch {
		case project != "" && (r.Project == project || slices.Contains(r.Names, name)):
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and %s would now give its secrets to its hosts; nothing was changed", r.Names[0], name).
				Hint("add --confidential and --on again").Hint("or choose another project name with -p, for an ordinary project")
		case slices.Contains(r.Names, name):
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and would now give its secrets to its hosts; nothing was changed", name).
				Hint("add --confidential and --on again").Hint("or choose another name with --name, for an ordinary instance")
		}
	}
	return nil
}

// ChangeGrant applies options to a grant. g is nil for an ordinary instance, which allows none.
func ChangeGrant(name string, g *appspec.Grant, o grant.Options) (*appspec.Grant, error) {
	if g == nil {
		return nil, RefuseGrantOptions(name, o)
	}
	next, err := o.Apply(g)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: %w", name, err)
	}
	return next, nil
}

// RefuseGrantOptions fails if an ordinary instance gets any option of a grant.
func RefuseGrantOptions(name string, o grant.Options) error {
	if o.IsZero() {
		return nil
	}
	return usererr.Errorf(api.ExitUsage,
		"--allow-simulated, --min-firmware, --chip and --plain-peer apply only to confidential instances, and %s is ordinary; nothing was changed", name).
		Hint("to create a confidential instance, add --confidential, or write CONFIDENTIAL in its Formfile")
}

// RequireSameKind refuses an ordinary pack for a confidential instance, and the reverse.
func RequireSameKind(c *client.Client, s appspec.Spec, root *rootnode.Root) error {
	switch isConfidential := root.Run.Confidential != ""; {
	case s.IsConfidential() && !isConfidential:
		e := usererr.Errorf(api.ExitUsage, "%s is confidential, and this pack is not; an instance never changes between the two, so nothing was changed", s.Name)
		if c.RunsLocked(s, nil) {
			return e.Hint("to update it, add --confidential=locked, or write CONFIDENTIAL locked in its Formfile").
				Hint("to copy its files, first unlock it: ship with --confidential=on")
		}
		return hintCopyFiles(e.Hint("to update it, add --confidential, or write CONFIDENTIAL in its Formfile"), s.Name)
	case !s.IsConfidential() && isConfidential:
		return hintCopyFiles(usererr.Errorf(api.ExitUsage,
			"%s is ordinary, and this pack is confidential; an instance never changes between the two, so nothing was changed", s.Name),
			s.Name)
	}
	return nil
}

// changesLock reports whether a release begins or ends CONFIDENTIAL locked. present is the root of the pack of s, or
// nil if no node shows it.
func changesLock(c *client.Client, s appspec.Spec, present, next *rootnode.Root) (bool, error) {
	if !s.IsConfidential() {
		return false, nil
	} else if present != nil {
		return client.IsLocked(present) != client.IsLocked(next), nil
	}
	r, err := c.Memory().Get(s.Owner, s.ID)
	return slices.Contains(r.Locked, s.Pack) != client.IsLocked(next), err
}

// refuseHiddenVariables refuses a locked release with bundled variables, on which its guests would not boot.
func (p *Plan) refuseHiddenVariables(name string) error {
	given, obsolete := p.request.Secrets, edit.ObsoleteSecrets(p.had, p.request.Secrets)
	isBundled := slices.ContainsFunc(given, func(s edit.Secret) bool { return s.Env && !s.Remove && storerun.IsVariablesSecret(s.Name) }) ||
		slices.ContainsFunc(p.had, func(s crdt.Secret) bool {
			return s.Env && storerun.IsVariablesSecret(s.Name) && !slices.Contains(obsolete, s.Name)
		})
	if !isBundled || !client.IsLocked(p.Root) {
		return nil
	}
	return usererr.Errorf(api.ExitUsage,
		"%s cannot be locked: its visitors must see the name of each variable, and those from a compose file or a long --env-file are hidden; nothing was changed", name).
		Hint("leave out locked, or ship it from a Formfile under a new name, with --secret-env NAME for each private variable").
		Hint("in a compose file, environment, env_file and secrets all need hidden variables")
}

func hintCopyFiles(e *usererr.Error, name string) error {
	return e.Hint("to move its data, ship a new instance with --name %s-new, and copy the files: {form cp %[1]s:PATH DIR}, then {form cp DIR %[1]s-new:PATH}", name)
}

// checkConfidentialHosts refuses a new confidential instance that could get its key on no node.
func checkConfidentialHosts(ctx context.Context, c *client.Client, s appspec.Spec, hasHosts bool) error {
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
		simulates = simulates || n.Labels[nodelabel.TEE] == nodelabel.TEESimulated
		if !grant.Fits(s.Labels, n.Labels) {
			continue
		}
		if hosting.IsProtected(s.Grant) {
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
		e := usererr.Errorf(api.ExitFailed, "%s is confidential, and no node has AMD SEV-SNP; nothing was changed", s.Name).
			Hint("add such a node; to check a machine, run there: {form doctor}")
		if simulates {
			return e.Hint("to try it on the simulated nodes, UNPROTECTED, add --allow-simulated")
		}
		return e.Hint("to try it UNPROTECTED, start a node with formd run --tee simulated, and add --allow-simulated")
	case !hasHosts && len(s.Operators) == 0 && !s.AnyHost:
		return usererr.Errorf(api.ExitUsage, "%s is confidential, so you must choose its hosts; nothing was changed", s.Name).
			Hint("name the nodes that you trust not to attack their own processors: --on %s", strings.Join(able[:min(len(able), hosting.MaxShownNodes)], ",")).
			Hint("check each on its own machine, with {form node status}").Hint("or accept every node: --on %s", client.AnyHost)
	}
	return nil
}

// refreshGrant returns g with the present time and revocation lists. A limited key cannot sign that, and gets g. The
// ID of i is "" for a new instance, which gets its lists with its first key.
func refreshGrant(ctx context.Context, c *client.Client, i api.Instance, g *appspec.Grant) (*appspec.Grant, error) {
	if limited, err := c.HasLimitedKey(); err != nil || limited || g == nil {
		return g, err
	}
	var offered [][]byte
	if i.ID != "" && !g.Simulated {
		for _, report := range keyholder.AskForRequests(ctx, c, i.ID, appinfo.LiveHosts(i), client.BriefSurveyTimeout) {
			offered = append(offered, report.RevocationLists...)
		}
	}
	next, isCurrent, err := keyholder.WithRevocationLists(c, g, offered)
	if err == nil && !isCurrent && !g.Simulated && i.ID != "" {
		progress.Warn(ctx, client.KindConfidential,
			"no host of %s has a current revocation list of AMD, so its guests may accept a certificate that AMD has revoked\n"+
				"hint: let its hosts reach kdsintf.amd.com before the next release", i.Name)
	}
	return next, err
}

// noteGrant tells what a change of a confidential instance hides, and what it does not.
func noteGrant(ctx context.Context, before, after appspec.Spec) {
	if after.Grant == nil {
		return
	}
	if before.ID == "" {
		progress.Warn(ctx, client.KindConfidential, "%s is confidential, but its hosts can read its pack\n"+
			"hint: keep private values in secrets: {form secret set %[1]s KEY}", after.Name)
	}
	if after.Grant.Simulated && before.ID == "" {
		progress.Warn(ctx, client.KindConfidential, "%s is %s", after.Name, client.Unprotected)
	}
}

// noteShip is noteGrant for a ship.
func noteShip(ctx context.Context, c *client.Client, p *Plan) {
	if p.After.Grant == nil {
		return
	}
	noteGrant(ctx, p.Before, p.After)
	c.LearnLocks(ctx, p.Before)
	client.NoteLock(ctx, p.After.Name, c.RunsLocked(p.Before, nil), client.IsLocked(p.Root))
	if !p.IsNew() && p.Before.Grant.Simulated && p.After.Grant.Simulated && c.MarkUnprotected(p.Before.ID) {
		progress.Warn(ctx, client.KindConfidential, "%s is %s", p.After.Name, client.Unprotected)
	}
}
