package ship

import (
	"cmp"
	"context"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// planner fills a Plan. Each step reads the choices of the steps before it.
type planner struct {
	c     *client.Client
	store *store.Store
	plan  *Plan

	author  *crdt.Author
	name    string
	request Request        // the plan's, with the chosen SSH keys
	from    appspec.Spec   // the spec of a restore, or else the instance's
	grant   *appspec.Grant // nil for an ordinary instance

	base    *edit.Base
	now     api.Instance // zero for a new instance
	serving edit.ServingRelease
	inUse   appspec.Spec // the release whose disk the ship keeps or sets aside
	disk    DiskChoice

	fence    fence.Fence
	networks []string
	sleep    idle.Seconds
	hosts    hosting.Choice
	voters   []stmt.Key
	prove    func(*appspec.Spec)

	sealer      *variables.Sealer // nil for a new instance, whose ID is not known yet
	hasPassword bool
	restarts    bool // because of changed secrets

	copies  storerun.Replication
	leaving []stmt.Key
	domains []string
}

func (pl *planner) fillPlan(ctx context.Context) error {
	for _, step := range []func(context.Context) error{
		pl.findTarget, pl.refuseOvertaken, pl.chooseSSHKeys, pl.planFence, pl.planReach, pl.planSleep, pl.checkLeftVolumes, pl.checkCommits,
		pl.planDisk, pl.planPlacement, pl.noteDisk, pl.planPrivateData, pl.planPolicy, pl.completeSpec, pl.refuseSplit, pl.reviewPlan,
		pl.checkHiddenProgram, pl.refuseConflicts,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// findTarget finds the pack, the instance, and the protection that it has or inherits.
func (pl *planner) findTarget(ctx context.Context) (err error) {
	p := pl.plan
	pl.author, pl.name, err = planPack(ctx, pl.c, pl.store, p)
	if err == nil {
		err = pl.loadBase(ctx)
	}
	if err == nil {
		err = inheritProtection(ctx, pl.c, p, pl.author, pl.name)
	}
	if err != nil {
		return err
	}
	pl.request, pl.from = p.request, *cmp.Or(p.request.spec, &p.Before)
	if pl.grant, err = planGrant(ctx, pl.c, p, pl.author.Owner(), pl.name); err != nil {
		return err
	}
	p.author.Store(pl.author)
	packer.WarnCredentials(ctx, p.Root)
	return nil
}

// loadBase reads the instance's status. If the request gives up an undone release, the other steps see the instance
// without that.
func (pl *planner) loadBase(ctx context.Context) error {
	p := pl.plan
	st, err := edit.ReadState(ctx, pl.c, pl.author, api.Instance{ID: p.Before.ID})
	if err != nil {
		return err
	}
	if pl.base, err = edit.LoadBase(ctx, pl.c, st, p.request.basis); err != nil {
		return err
	}
	pl.now, pl.serving, p.Before = st.Instance, pl.base.Serving, pl.base.Spec
	p.Serving = pl.serving.OrLatest(p.Before)
	return nil
}

// refuseOvertaken fails if the request builds on a release that the instance no longer has.
func (pl *planner) refuseOvertaken(context.Context) error {
	p, r := pl.plan, pl.request
	if r.swap != nil && p.Before.Pack != r.swap.from {
		return await.ErrOvertaken
	}
	if on := r.BuildsOn; on != nil && (on.Pack != p.Before.Pack || on.Restart != p.Before.Restart) { // new variables raise Restart
		e := usererr.Errorf(api.ExitFailed, "another command has updated %s in the meantime", pl.name).Hint("run the command again")
		e.Err = await.ErrOvertaken
		return e
	}
	return nil
}

func (pl *planner) chooseSSHKeys(ctx context.Context) error {
	r := &pl.request
	r.KeepSSHKeys = r.KeepSSHKeys || r.continuesHistory()
	return r.ChooseSSHKeys(ctx, pl.c, pl.from)
}

func (pl *planner) planDisk(ctx context.Context) (err error) {
	p, r := pl.plan, pl.request
	pl.inUse = pl.serving.ReplacedBy(p.Before, p.Pack.String())
	if pl.disk, err = chooseDisk(ctx, pl.c, pl.store, pl.inUse, p.Pack, p.Root, r); err != nil {
		return err
	}
	p.Pack, p.ReplacesDisk, p.dropsEmptyDisk = pl.disk.pack, pl.disk.replaces, pl.disk.dropsEmpty
	p.LeftVolumes, p.CoveredFolders, p.keptSize = pl.disk.leftVolumes, pl.disk.newVolumes, pl.disk.size
	p.NewEphemeral = pl.disk.newEphemeral
	return nil
}

// planPlacement chooses the hosts and the voters, and the proof with which the hosts get the pack.
func (pl *planner) planPlacement(ctx context.Context) (err error) {
	p, r := pl.plan, pl.request
	if pl.hosts, err = ChooseHosts(ctx, pl.c, r.On, pl.from, pl.grant, p.IsNew() && len(r.Nodes) == 0); err != nil {
		return err
	}
	placed := pl.from
	placed.Name, placed.Grant = pl.name, pl.grant
	pl.hosts.Apply(&placed)
	placed.SetFence(pl.fence)
	grant.SetLabels(&placed)
	if p.IsNew() {
		if err := checkConfidentialHosts(ctx, pl.c, placed, len(r.Nodes) > 0); err != nil {
			return err
		}
	}
	if pl.voters, err = hosting.ChooseVoters(ctx, pl.c, r.Voters, p.Root.Run.Partition, placed); err != nil {
		return err
	}
	pl.prove, err = ProvePack(ctx, pl.store, pl.author.Owner(), p.Pack)
	return err
}

func (pl *planner) noteDisk(ctx context.Context) error {
	p, r := pl.plan, pl.request
	if pl.disk.note != nil && r.swap == nil {
		progress.Note(ctx, client.KindDisk, "%s", pl.disk.note)
	}
	if covered := strings.Join(p.CoveredFolders, ", "); covered != "" && r.swap == nil && p.Root.Run.Project == "" {
		progress.Warn(ctx, client.KindSettings,
			"%s gets a volume at %s, which starts as a copy of that folder; if the folder was a volume before, it shows the data of that time instead\n"+
				"hint: the present files stay on the disk; to see them again, ship without that volume", pl.name, covered)
	}
	return nil
}

// planPrivateData plans the site's password, the secrets and the sealing of variables.
func (pl *planner) planPrivateData(ctx context.Context) (err error) {
	p := pl.plan
	if !p.IsNew() {
		if pl.sealer, err = variables.NewSealer(pl.c, p.Before.ID, &p.Before); err != nil {
			return err
		}
	}
	if pl.hasPassword, err = planSitePassword(ctx, pl.c, p, pl.author, pl.name, pl.now, pl.grant != nil); err != nil {
		return err
	}
	pl.restarts, err = planSecrets(ctx, pl.c, pl.store, p, pl.author)
	if err = cmp.Or(err, p.refuseHiddenVariables(pl.name)); err != nil {
		return err
	}
	warnNoPrivateFiles(ctx, pl.name, p)
	return nil
}

// planPolicy checks the jobs and the grant against the new release, and plans its copies, leaving hosts and domains.
func (pl *planner) planPolicy(ctx context.Context) (err error) {
	p, r := pl.plan, pl.request
	next := p.Before
	pl.setRelease(&next)
	next.Owner, next.Grant = pl.author.Owner(), pl.grant
	grant.SetLabels(&next)
	warnProtectedPorts(ctx, p, &next)
	if err := CheckJobs(ctx, pl.c, p.Before, next, pl.now); err != nil {
		return err
	}
	if pl.copies, err = planCopies(ctx, pl.c, pl.store, p, next, pl.now); err != nil {
		return err
	}
	setCopies(&next, pl.copies)
	if pl.leaving, err = planHosts(ctx, pl.c, p, next, pl.now); err != nil {
		return err
	}
	if err := keyholder.CheckGrantChange(ctx, pl.c, p.Before, next, pl.now); err != nil {
		return err
	}
	if r.LeaveNow {
		if p.leftSlots, err = hosting.FindLeftSlots(ctx, pl.c, p.Before, next, pl.now); err != nil {
			return err
		}
	}
	pl.domains, err = planShipDomains(ctx, pl.c, r, next, pl.author)
	return err
}

// completeSpec hands all choices to package edit, and shows the spec that results.
func (pl *planner) completeSpec(ctx context.Context) (err error) {
	p := pl.plan
	p.edit = pl.base.NewPlan(edit.Edit{
		Verb: pl.request.recordedVerb(), Change: pl.changeSpec, Secrets: p.request.Secrets, Trial: pl.planTrial(), KeptDiskBytes: p.keptSize,
	})
	p.After = p.edit.Result()
	if pl.grant != nil && (p.ChangesSpec() || len(p.Secrets) > 0) {
		if pl.grant, err = refreshGrant(ctx, pl.c, pl.now, pl.grant); err != nil {
			return err
		}
		p.After = p.edit.Result()
	}
	return nil
}

// reviewPlan checks the whole plan against the quota and the caller's rights, and warns of its effects.
func (pl *planner) reviewPlan(ctx context.Context) error {
	p := pl.plan
	if err := edit.CheckProtocol(ctx, pl.c, pl.now, p.Before, p.After); err != nil {
		return err
	}
	if err := p.edit.Review(ctx, pl.c, p.After); err != nil {
		return err
	}
	if err := checkSleep(p.After); err != nil {
		return err
	}
	noteShip(ctx, pl.c, p)
	warnKeptSettings(ctx, pl.serving, p)
	return checkPlanRights(ctx, pl.c, p)
}

// setRelease writes the choices that precede planPolicy into a spec.
func (pl *planner) setRelease(s *appspec.Spec) {
	p, r := pl.plan, pl.request
	switch {
	case r.swap != nil:
		s.Pack = pl.disk.pack.String()
		s.NameDisk(cmp.Or(r.swap.disk, pl.disk.Name))
		return
	case r.spec != nil:
		*s = pl.from
		s.Pack = pl.disk.pack.String()
		r.Settings.Change(s)
	default:
		r.release(s, pl.disk.pack, p.Root, !p.IsNew())
	}
	pl.hosts.Apply(s)
	if !p.IsNew() && !r.isRollback() {
		r.sealVariables(pl.sealer, s, &p.Before)
	}
	if p.IsNew() || r.Renames {
		s.Name = pl.name
	}
	if p.IsNew() && len(r.Nodes) > 0 {
		s.Operators = r.Nodes
	}
	r.Reach.apply(s, pl.networks)
	s.Sleep, s.Paused = pl.sleep, false
	s.SetFence(pl.fence)
	if pl.restarts {
		s.Restart++
	}
	p.setInherited(s)
	if pl.hasPassword {
		secrets.RequirePasswordLabel(s)
	}
	if !p.IsNew() && len(r.Secrets) > 0 {
		edit.UpdateHold(s, p.had, edit.WithAllVariables(r.Secrets, r.AllVariables))
	}
	s.Voters = pl.voters
	if r.spec == nil || r.spec.Disk == "" {
		pl.disk.Apply(s)
	}
}

// changeSpec writes all choices into a spec.
func (pl *planner) changeSpec(s *appspec.Spec) {
	p, r := pl.plan, pl.request
	pl.setRelease(s)
	pl.prove(s)
	s.Grant, s.Leaving, s.Domains = pl.grant, pl.leaving, pl.domains
	if r.order != nil {
		r.order(s)
	}
	grant.AllowEmpty(s, p.leftSlots...)
	setCopies(s, pl.copies)
	p.recordSource(s)
}
