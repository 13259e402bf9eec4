package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/release"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// ReturnRequest names the release that an instance returns to.
type ReturnRequest struct {
	Instance api.Instance
	Release  int  // its number; 0 means the last one that has served before the latest
	Volumes  bool // the volumes return to their last checkpoint of that release
	// Wait waits until a replica is ready, or with All until every replica is.
	Wait, All bool
}

// ReturnPlan is what Return changes. A front end asks with it, and passes its Release to Return.
type ReturnPlan struct {
	Release int              `json:"release"` // 0 if failed releases have pushed its record out
	Pack    string           `json:"pack"`
	Disks   string           `json:"disks"`   // DisksStay, DisksReturn or DisksEmpty
	Changes []release.Change `json:"changes"` // from the latest release; never nil
	// KeptSecrets were set or removed outside a release since then, and stay as they are.
	KeptSecrets []string `json:"kept_secrets"`
	// LeftVolumes are the present volumes that the release lacks. Their data stays on the node.
	LeftVolumes []string `json:"left_volumes,omitempty"`
	// VolumesAt is the time of the oldest checkpoint that the volumes would return to, or nil if a replica has none.
	VolumesAt *time.Time `json:"volumes_at,omitempty"`

	edit        edit
	checkpoints map[int]NodeDisk
	sendsPack   bool
}

// Return brings back a whole release: its files and disk, its variables and secrets, and the jobs and domains of its
// file. The policy stays. It returns the plan also with an error, once the change is signed.
func (c *Client) Return(ctx context.Context, r ReturnRequest) (signed *ReturnPlan, err error) {
	i := r.Instance
	err = c.WithStore(ctx, func(*store.Store) error {
		p, err := c.PlanReturn(ctx, r)
		if err == nil && p.sendsPack {
			err = c.pushPackOf(ctx, cid.MustParse(p.Pack), i)
		}
		if err != nil {
			return err
		}
		sign := func(e edit) error {
			err := c.signNext(ctx, i, e)
			if err == nil {
				signed = p
				p.report(ctx, i.Name)
			}
			return err
		}
		if r.Volumes {
			err = c.returnWithData(ctx, i, p.checkpoints, func(order func(*crdt.Spec)) error { return sign(p.edit.withOrder(order)) })
		} else {
			err = sign(p.edit)
		}
		if err == nil && p.sendsPack {
			err = c.ServeUntilStored(ctx, cid.MustParse(p.Pack), i.ID, nil, DefaultHold)
		}
		return err
	})
	if err == nil {
		i.Pack = signed.Pack
		_, err = c.FinishChange(ctx, i, Finish{Wait: r.Wait, All: r.All})
	}
	return signed, err
}

func (p *ReturnPlan) report(ctx context.Context, name string) {
	if p.Release > 0 {
		progress.Note(ctx, KindDifferences, "%s returns to release %d: %s", name, p.Release, cmp.Or(release.Summarize(p.Changes), "nothing differs"))
	}
	if len(p.KeptSecrets) > 0 {
		progress.Note(ctx, KindSecrets, "these secrets were set or removed outside a release since then, and stay as they are: %s", strings.Join(p.KeptSecrets, ", "))
	}
	if len(p.LeftVolumes) > 0 {
		warnLeftVolumes(ctx, name, p.LeftVolumes)
	}
	switch p.Disks {
	case DisksReturn:
		progress.Note(ctx, KindDisk, "the disk of that release returns, and the present one is set aside for seven days: form manage disk ls %s", name)
	case DisksEmpty:
		progress.Note(ctx, KindDisk, "outside its volumes, %s starts with only the pack's files; its present disk is set aside for seven days: form manage disk ls %[1]s", name)
	}
}

// PlanReturn tells what Return would change, and refuses what Return would refuse. It changes nothing.
func (c *Client) PlanReturn(ctx context.Context, r ReturnRequest) (*ReturnPlan, error) {
	i := r.Instance
	err := cmp.Or(c.RequireOwner(i), c.CheckMayDeploy(ctx, i), refuseDuringMove(i, -1))
	if err == nil && r.Volumes {
		err = c.requireGrantKey(ctx, i.ID, "a rollback of its volumes")
	}
	if err != nil {
		return nil, err
	}
	st, err := c.loadState(ctx, i)
	if err == nil {
		err = c.loadHistory(ctx, st)
	}
	if err != nil {
		return nil, err
	}
	at, isFallback := st.chooseRelease(r.Release)
	switch {
	case at >= 0 && !isFallback && r.Release == 0 && opensPort(st.spec, st.history[at].Spec):
		return nil, usererr.Errorf(api.ExitFailed, "release %d of %s has a public port that is private now; nothing was changed", st.history[at].Number, i.Name).
			Hint("to make it public again, name the release: form rollback %s --release %d", i.Name, st.history[at].Number)
	case at >= 0 || isFallback:
	case r.Release == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no earlier release that has served", i.Name).Hint("to list its releases: form releases %s", i.Name)
	default:
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no release %d; the swarm keeps the last %d", i.Name, r.Release, crdt.MaxRecords).Hint("to list them: form releases %s", i.Name)
	}
	if at >= 0 && !r.Volumes {
		if err := checkUploadsStay(ctx, c, st.inst, st.history[at].Spec.Pack); err != nil {
			return nil, err
		}
	}
	disks, err := c.SurveyDisks(ctx, st.inst, false, SurveyTimeout)
	if err != nil {
		return nil, err
	}
	p := &ReturnPlan{Disks: DisksStay, Changes: []release.Change{}, KeptSecrets: []string{}}
	if at >= 0 {
		p.Release, p.checkpoints = st.history[at].Number, checkpointsOf(st.history, at, disks.Disks)
	}
	if isFallback {
		err = c.planReturnToFallback(ctx, p, st, disks)
	} else {
		err = c.WithStore(ctx, func(s *store.Store) error { return c.planReturnToRecord(ctx, s, p, st, at, disks) })
	}
	if err == nil && r.Volumes {
		err = checkVolumeRollback(st.inst, p.checkpoints, disks.Silent...)
	}
	if err != nil {
		return nil, err
	}
	p.VolumesAt = oldestCheckpointTime(st.inst, p.checkpoints)
	return p, nil
}

// opensPort reports whether next makes a port public that present has, but keeps private.
func opensPort(present, next crdt.Spec) bool {
	return slices.ContainsFunc(policy.PublicPorts(&next), func(p policy.Port) bool {
		p.Public = false
		return slices.Contains(present.Expose, p.String()) && !policy.IsPublic(&present, p.Proto, p.Number)
	})
}

// planReturnToFallback keeps the release that the latest one has not replaced yet. Its VMs go on running.
func (c *Client) planReturnToFallback(ctx context.Context, p *ReturnPlan, st *appState, disks DiskSurvey) error {
	p.edit, p.Pack = confirmFallback(st.spec), st.serving.spec.Pack
	if p.Pack != st.spec.Pack {
		p.checkpoints = checkpointsBefore(disks.Disks, st.spec)
	}
	if !st.serving.hasDiskInUse(st.spec) {
		p.Disks = DisksReturn
	}
	c.listReturnChanges(p, st, st.serving.spec, st.formerSecrets)
	return cmp.Or(c.checkFallbackDisks(ctx, st.inst, st.spec, disks), c.checkGiveUp(ctx, st, p.edit))
}

func (c *Client) listReturnChanges(p *ReturnPlan, st *appState, to crdt.Spec, secrets []crdt.Secret) {
	p.Changes = append(p.Changes, release.Diff(st.spec, to)...)
	for _, change := range c.describeSecretChanges(release.ChangedSecrets(st.secrets, secrets), secrets) {
		overridesBundle := func(s crdt.Secret) bool {
			return s.Name == change.Name && s.Env && slices.ContainsFunc(st.secrets, func(o crdt.Secret) bool { return o.Sum == s.Sum })
		}
		if slices.ContainsFunc(secrets, overridesBundle) {
			p.KeptSecrets = append(p.KeptSecrets, change.Name)
		} else {
			p.Changes = append(p.Changes, change)
		}
	}
}

func (c *Client) planReturnToRecord(ctx context.Context, s *store.Store, p *ReturnPlan, st *appState, at int, disks DiskSurvey) error {
	i, record := st.inst, st.history[at]
	secrets, rotated := st.history.SecretsAt(at, st.secrets)
	p.Pack, p.KeptSecrets = record.Spec.Pack, append(p.KeptSecrets, storerun.DescribeSecrets(rotated)...)
	if err := c.checkReturningSecrets(st, secrets); err != nil {
		return err
	}
	root, err := c.findReleasePack(ctx, s, p, st, record)
	if err != nil {
		return err
	}
	// A delegate can record anything, so the values that only the owner may change come from the owner's records.
	trusted := st.history.OwnersSpecAt(at, st.spec)
	next := st.spec
	release.Copy(&next, record.Spec, release.Release)
	SetSpecPack(&next, cid.MustParse(p.Pack), root)
	next.Domains = st.spec.Domains
	if err := checkReturnFits(st, record, trusted, next); err != nil {
		return err
	}
	if err := c.chooseReturnDisk(ctx, s, p, st, &next, root, disks); err != nil {
		return err
	}
	added := release.Domains(st.spec, release.Policy)
	file := slices.DeleteFunc(release.Domains(trusted, release.Release), func(r domain.Rule) bool { return domain.Index(added, r.Address()) >= 0 })
	if next.Domains, err = c.PlanDomains(ctx, owndomain.Edit{File: file, HasFile: true}, next, st.author.Instances()); err != nil {
		return err
	}
	if next.Partition != st.spec.Partition {
		if next.Voters, err = c.chooseVoters(ctx, Voters{}, next.Partition, st.spec); err != nil {
			return err
		}
	}
	if stmt.Key(root.Author) != next.Owner && p.Pack != st.spec.Pack {
		next.PackProofs = joinProofs(record.Spec.PackProofs, next.PackProofs)
	}
	if len(secrets) > 0 && slices.ContainsFunc(st.history[at+1:], func(r crdt.Record) bool { return r.Verb == "" }) {
		progress.Warn(ctx, KindSecrets, "an older form has changed %s since release %d, and did not record the secrets that it replaced; those keep their present values", i.Name, p.Release)
	}
	next.Fallback = crdt.Fallback{}
	p.LeftVolumes = c.listLeftVolumes(ctx, s, i, root)
	c.listReturnChanges(p, st, next, secrets)
	p.edit = edit{
		verb: verbRollback, change: func(s *crdt.Spec) { *s = next }, returnsSecrets: func() []crdt.Secret { return secrets },
		restarts: len(release.ChangedSecrets(st.formerSecrets, secrets)) > 0,
		check: func(now *appState) error {
			if api.Revision(now.spec, now.secrets) != api.Revision(st.spec, st.secrets) {
				return usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", i.Name, ErrStalePlan).Hint("to see its releases again: form releases %s", i.Name)
			}
			return nil
		},
	}
	return c.CheckJobs(ctx, st.spec, next, i)
}

// joinProofs keeps all proofs of an earlier release, since any of them may be that of its pack.
func joinProofs(earlier, present []string) []string {
	all := slices.Concat(earlier, MissingFrom(present, earlier))
	return all[:min(len(all), maxPackProofs)]
}

// checkReturnFits refuses a release that the instance cannot run as a whole now.
func checkReturnFits(st *appState, r crdt.Record, trusted, next crdt.Spec) error {
	refuse := func(why string) *usererr.Error {
		return usererr.Errorf(api.ExitFailed, "%s cannot return to release %d, because %s; nothing was changed", next.Name, r.Number, why)
	}
	switch {
	case st.describeRelease(len(st.history)-1).State != ReleaseCurrent && r.Number == st.history.Latest().Number:
		return refuse("that is its latest release, which has not become ready").Hint("to keep the release that serves: form rollback %s", next.Name)
	case next.Partition != trusted.Partition && next.Partition != st.spec.Partition:
		return refuse("its pack has a partition contract that the owner did not sign").Hint("if you trust the pack: form manage update %s %s", next.Name, next.Pack)
	case next.Env[names.ServicesVariable] != st.serving.spec.Env[names.ServicesVariable]:
		return refuse("its VM ran other services then").Hint("check out the earlier compose file, and run form up, which moves the services")
	}
	return nil
}

// findReleasePack reads the root of a release's pack, and notes whether this machine must send the pack.
func (c *Client) findReleasePack(ctx context.Context, s *store.Store, p *ReturnPlan, st *appState, r crdt.Record) (*store.Root, error) {
	id, err := cid.Decode(p.Pack)
	if err != nil {
		return nil, fmt.Errorf("the pack of release %d: %w", r.Number, err)
	}
	if r.Author != st.spec.Owner && p.Pack != st.spec.Pack {
		if err := c.requireGrantedPack(ctx, st.spec.ID, p.Pack); err != nil {
			return nil, err
		}
	}
	holders, err := c.API().Holders(ctx, p.Pack)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(liveHosts(st.inst), func(k stmt.Key) bool { return slices.Contains(holders.Nodes, k) }) {
		if p.sendsPack, err = s.Complete(ctx, id); err != nil && !errors.Is(err, store.ErrNotFound) {
			return nil, err
		}
	}
	if root := c.findRoot(ctx, s, p.Pack); root != nil {
		return root, nil
	}
	return nil, cmp.Or(ctx.Err(), error(usererr.Errorf(api.ExitNotFound, "release %d of %s has the pack %s, which neither this machine nor a reachable node has; nothing was changed", r.Number, st.spec.Name, p.Pack).
		Hint("run the command on the machine that built the pack, or when its nodes answer: form node ls")))
}

// chooseReturnDisk gives next the disk of its release if the replicas' nodes still have that disk. Otherwise it
// chooses as a ship does.
func (c *Client) chooseReturnDisk(ctx context.Context, s *store.Store, p *ReturnPlan, st *appState, next *crdt.Spec, root *store.Root, disks DiskSurvey) error {
	i, present, name := st.inst, st.serving.orLatest(st.spec), release.DiskOf(*next)
	files, err := c.ComparePacks(ctx, s, present.Pack, cid.MustParse(p.Pack), root)
	if err != nil {
		return err
	}
	hasSameFiles := files == SameFiles || files == SamePack
	isAtHand := slices.ContainsFunc(disks.Disks, func(d NodeDisk) bool {
		return d.Name == name && (d.State == api.DiskAside || d.State == api.DiskInUse) && d.IsUsable(i) && (d.HasData || !hasSameFiles)
	})
	switch {
	case name == release.DiskOf(present), hasSameFiles && !isAtHand && isLocked(root) == c.runsLocked(present, nil):
		name = release.DiskOf(present)
	case slices.Contains(commitAncestors(ctx, s, present.Pack), p.Pack): // its disk has the changes to undo
		p.Disks, name = DisksEmpty, newDiskName()
	case isAtHand:
		if p.Disks = DisksReturn; next.HasCopies() { // only then does a guest know its last disk
			grant.AllowOlder(next, slotsOf(next)...)
		}
	case slices.ContainsFunc(liveHosts(i), func(k stmt.Key) bool { return slices.Contains(disks.Silent, k) }):
		return usererr.Errorf(api.ExitUnreachable, "a node of %s does not answer, and may have the disk of release %d; nothing was changed", i.Name, p.Release).
			Hint("check its nodes, and run the command again: form status %s", i.Name)
	case next.HasCopies() && !hasVolumes(*next): // the disk is where such an instance keeps its data
		return usererr.Errorf(api.ExitFailed, "the node of %s lacks disk %s, which has the data of release %d; nothing was changed", i.Name, name, p.Release).
			Hint("find the node with that disk, and move the replica there: form manage disk ls %s", i.Name).
			Hint("or return to the pack with an empty disk: form manage update %s %s --new-disk", i.Name, p.Pack)
	default:
		p.Disks, name = DisksEmpty, newDiskName()
	}
	for _, d := range disks.Disks {
		if d.Name == name && (d.State == api.DiskAside || d.State == api.DiskInUse) {
			next.DiskBytes = max(next.DiskBytes, d.Bytes+root.Run.VolumeBytes()) // a disk cannot shrink
		}
	}
	diskChoice{name: name}.apply(next)
	return nil
}

// checkpointsOf returns, by slot, the last checkpoint of the release at an index. A checkpoint names only its pack, so
// the time tells it from those of later releases with that pack.
func checkpointsOf(h release.History, at int, all []NodeDisk) map[int]NodeDisk {
	pack, later := h[at].Spec.Pack, h[at+1:]
	if n := slices.IndexFunc(later, func(r crdt.Record) bool { return r.Spec.Pack == pack }); n >= 0 {
		all = slices.DeleteFunc(slices.Clone(all), func(d NodeDisk) bool { return compareTimes(d.Since, &later[n].Time) > 0 })
	}
	return latestCheckpoints(all, pack)
}

// oldestCheckpointTime returns nil unless each replica's node has one of the checkpoints.
func oldestCheckpointTime(i api.Instance, checkpoints map[int]NodeDisk) (oldest *time.Time) {
	for _, r := range i.Replicas {
		if d := checkpoints[r.Slot]; d.Node != r.Node {
			return nil
		} else if oldest == nil || compareTimes(d.Since, oldest) < 0 {
			oldest = d.Since
		}
	}
	return oldest
}
