package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/grant"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/sitepass"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// A release names the one that serves as its fallback, so that the nodes can undo it by themselves
// (decision 0042). The spec keeps the failed release until the owner changes it.

// DefaultReadyWithin is the least time that a release gets to become ready, unless the caller sets
// one.
const DefaultReadyWithin = plan.DefaultBesideLimit

// servingRelease is the release that an instance's users get.
type servingRelease struct {
	spec    crdt.Spec
	secrets []crdt.FormerSecret // those that differ from the instance's current secrets
	works   bool                // it is worth returning to
	// isFallback is true if the instance's own release is on trial or undone.
	isFallback bool
	undone     bool
	latest     crdt.Spec // with isFallback: the instance's own
}

func findServingRelease(i api.Instance, spec crdt.Spec) servingRelease {
	anyReplica := func(has func(api.Replica) bool) bool {
		return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && has(r) })
	}
	undone := WhyUndone(i) != ""
	passed := anyReplica(func(r api.Replica) bool { // a VM that started beside the old one serves before its trial ends
		return r.Ready && (!r.OnTrial || r.Pack == spec.Pack && r.Pack != spec.Fallback.Pack)
	})
	if previous, ok := spec.Previous(); ok && (undone || !passed && anyReplica(func(r api.Replica) bool { return r.OnTrial })) {
		spec.Env = maps.Clone(spec.Env)
		return servingRelease{latest: spec, spec: previous, secrets: spec.Fallback.Secrets, works: true, isFallback: true, undone: undone}
	}
	// A job that has completed must not run again.
	return servingRelease{spec: spec, works: anyReplica(func(r api.Replica) bool { return r.Ready && r.Code != codes.Completed })}
}

// WhyUndone returns why the nodes have undone an instance's release, or "" if they have not.
func WhyUndone(i api.Instance) (why string) {
	for _, r := range i.Replicas {
		why = cmp.Or(why, r.Undone)
	}
	return why
}

// IsUndoneEverywhere reports whether an instance's release is undone, and no replica still runs its pack.
// Each replica undoes a release by itself.
func IsUndoneEverywhere(i api.Instance) bool {
	return WhyUndone(i) != "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Undone == "" && r.Pack == i.Pack })
}

// IsOnTrial reports whether a replica runs the instance's release, and its node has yet to decide
// whether to undo it.
func IsOnTrial(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.OnTrial && r.Generation >= i.Generation && r.Live != "dead" })
}

// errFallbackEnds means that a confidential release gets no fallback. A fallback gets the instance's key, and only
// nodes say that it still serves, so it lasts for one release.
var errFallbackEnds = errors.New("the last release has not passed its trial, and a confidential instance gives its key to no earlier one")

// guard makes r the fallback of s, a changed spec. changed are the secrets that change with s.
func (r servingRelease) guard(s *crdt.Spec, changed []crdt.FormerSecret, within time.Duration) error {
	if !r.works || s.ReleaseID() == r.spec.ReleaseID() || s.Partition != r.spec.Partition || len(s.HeldFor)+len(r.spec.HeldFor) > 0 {
		s.Fallback = crdt.Fallback{}
		return nil
	}
	if r.isFallback && s.IsConfidential() && (s.Pack != r.latest.Pack || !maps.Equal(s.Env, r.latest.Env)) {
		s.Fallback = crdt.Fallback{}
		return errFallbackEnds
	}
	secrets := slices.Clone(r.secrets)
	for _, c := range changed {
		if !slices.ContainsFunc(secrets, func(o crdt.FormerSecret) bool { return o.Name == c.Name }) {
			secrets = append(secrets, c)
		}
	}
	return s.SetFallback(&r.spec, secrets, within)
}

// guardRelease sets the fallback of a spec that a ship has changed. Shipping an undone release tries
// it again.
func (p *ShipPlan) guardRelease(s *crdt.Spec, serving servingRelease, within time.Duration) error {
	unchanged := s.ReleaseID() == p.Before.ReleaseID()
	switch {
	case unchanged && !serving.isFallback && !(p.request.NoRollback && s.IsConfidential()):
		return nil
	case p.request.NoRollback:
		s.Fallback = crdt.Fallback{}
		return nil
	case unchanged && !serving.undone:
		return nil
	case unchanged:
		s.Restart++
	}
	var changed []crdt.FormerSecret
	for _, name := range p.Secrets {
		if name == sitepass.SecretName { // it is no part of a release: the old one may have leaked
			continue
		}
		former := crdt.FormerSecret{Name: name}
		if at := slices.IndexFunc(p.had, func(h crdt.Secret) bool { return h.Name == name }); at >= 0 {
			former.Env, former.Sum = p.had[at].Env, p.had[at].Sum[:]
		}
		changed = append(changed, former)
	}
	return serving.guard(s, changed, within)
}

// warnKeptSettings names the variables and secrets that a ship takes over from an undone release, which they may have
// broken. A compose file sets them all again.
func (r servingRelease) warnKeptSettings(ctx context.Context, p *ShipPlan) {
	if !r.undone || p.Root.Run.Project != "" {
		return
	}
	var kept []string
	for _, name := range slices.Sorted(maps.Keys(p.After.Env)) {
		_, isSet := p.request.Env.Set[name]
		if serves, has := r.spec.Env[name]; !isSet && (!has || serves != p.After.Env[name]) {
			kept = append(kept, name)
		}
	}
	var secrets []string
	for _, former := range r.secrets {
		if !slices.ContainsFunc(p.request.Secrets, func(s Secret) bool { return s.Name == former.Name }) {
			secrets = append(secrets, former.Name)
		}
	}
	if kept = append(kept, storerun.DescribeSecrets(secrets)...); len(kept) > 0 {
		progress.Warn(ctx, KindSettings, "%s keeps the values that its undone release gave to %s\nhint: to ship without them, first run: form manage rollback %[1]s", p.After.Name, strings.Join(kept, ", "))
	}
}

// readyLimitOf returns how long a release of root may take to become ready in an instance.
func readyLimitOf(i api.Instance, root *store.Root) time.Duration {
	limit := max(DefaultReadyWithin, ReadyLimit(i)) + time.Duration(root.Run.StartPeriod)*time.Second
	if h := root.Run.Health; h != nil {
		limit += time.Duration(int64(h.Retries)*h.Interval) * time.Millisecond
	}
	return limit
}

// changeVariables signs a change of the variables as a release, which the nodes undo like a ship's.
func (c *Client) changeVariables(ctx context.Context, i api.Instance, r ShipRequest, change func(*crdt.Spec)) error {
	within := r.ReadyWithin
	if within == 0 && !r.NoRollback {
		within = crdt.MaxReadyWithin // without the pack, its start period is unknown
		err := c.WithStore(ctx, func(s *store.Store) error {
			if root := c.findRoot(ctx, s, i.Pack); root != nil {
				within = readyLimitOf(i, root)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return c.signChange(ctx, i, func(s *crdt.Spec, _ []crdt.Secret) {
		serving := findServingRelease(i, *s)
		serving.works = serving.works && !r.NoRollback
		change(s)
		warnUnguarded(ctx, i.Name, serving.guard(s, nil, within))
	})
}

// keepingFallback wraps a change that is no ship. While the previous release serves, it stays the
// fallback: a restart must not replace it by the release that failed.
func keepingFallback(ctx context.Context, i api.Instance, mutate func(*crdt.Spec)) func(*crdt.Spec) {
	return func(s *crdt.Spec) {
		serving, before := findServingRelease(i, *s), s.ReleaseID()
		if mutate(s); s.ReleaseID() == before || s.Fallback.From == 0 || serving.undone && s.HasFallback() {
			return
		}
		serving.works = serving.isFallback
		warnUnguarded(ctx, i.Name, serving.guard(s, nil, s.Fallback.Within()))
	}
}

// restartServing reboots the VMs of an instance. If its release is undone, the previous one goes on serving.
// Call it after the other changes of s.
func restartServing(i api.Instance, s *crdt.Spec) {
	if WhyUndone(i) != "" && s.HasFallback() && !s.IsConfidential() {
		s.RestartBoth()
	} else {
		s.Restart++
	}
}

// servesPrevious reports whether an instance's release is undone, and the previous one is ready in every live replica.
func servesPrevious(i api.Instance) bool {
	return i.Code == codes.Undone && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && !r.Ready })
}

// refuseUndoneConfidential stops a change that needs the release that serves to be the instance's own. Only
// the owner may decide that, because a host can lie about an undo.
func refuseUndoneConfidential(i api.Instance, spec crdt.Spec) error {
	if WhyUndone(i) == "" || !spec.HasFallback() || !spec.IsConfidential() {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "a node reports that the last release of %s is undone; nothing was changed", i.Name).
		Hint("to go on with the previous release, first run: form manage rollback %s", i.Name)
}

func warnUnguarded(ctx context.Context, name string, err error) {
	if errors.Is(err, errFallbackEnds) {
		progress.Warn(ctx, KindConfidential, "the nodes cannot undo this release if it fails: %v\nhint: to keep the earlier one as the fallback next time, first run: form manage rollback %s", err, name)
	} else if err != nil {
		progress.Warn(ctx, KindShip, "the nodes cannot undo this release if it fails, because it changes too many variables or keys: %v\nhint: to undo it yourself: form manage rollback %s", err, name)
	}
}

// ExplainUndo adds to the error about a failed release what has happened to its instance. shipped may be nil.
func ExplainUndo(e *usererr.Error, i api.Instance, shipped *ShipPlan) *usererr.Error {
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Ready && r.Undone != "" }) {
		e.Text += "\nthe previous release serves"
	}
	if shipped != nil && shipped.ReplacesDisk && IsUndoneEverywhere(i) {
		e.Text += "\nthe nodes have returned to the previous disks, so no disk needs a restore"
	}
	if i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept {
		e.Text += "\nits volumes were not rolled back, so they have whatever the failed release wrote"
		e.Hint("to see whether a checkpoint has an earlier state: form checkpoint ls %s", i.Name)
	}
	return e.Hint("%s", keepPreviousRemedy(i))
}

// confirmUndo makes the release that the nodes have returned to the instance's own. Its replicas keep
// running, unless their volumes go back too. Its secrets come back as well. It returns that release's
// pack.
func (c *Client) confirmUndo(ctx context.Context, i api.Instance, spec crdt.Spec, restart bool) (pack string, err error) {
	previous, _ := spec.Previous()
	back := func(*crdt.Spec) {}
	err = c.WithStore(ctx, func(s *store.Store) error {
		root, err := c.ReadPackRoot(ctx, s, previous.Pack)
		if err == nil && root != nil {
			back = func(s *crdt.Spec) { SetSpecPack(s, cid.MustParse(previous.Pack), root) } // for its labels
		}
		return err
	})
	if err != nil {
		return "", err
	}
	hasOwnSecrets := true
	if spec.IsConfidential() {
		v, err := c.ownerView(ctx, spec.Owner)
		if err != nil {
			return "", err
		}
		_, hasOwnSecrets = v.ReleaseSecrets(&previous)
	}
	if err := c.restoreFormerSecrets(ctx, i, spec); err != nil {
		return "", err
	}
	stale := false
	err = c.Change(ctx, i, func(s *crdt.Spec) {
		if stale = s.Fallback.From != spec.Fallback.From || !s.HasFallback(); stale {
			return
		}
		*s, _ = s.Previous()
		s.Generation = spec.Generation
		if back(s); restart {
			grant.AllowOlder(s, slotsOf(s)...)
		}
		if restart || !hasOwnSecrets {
			s.Restart = spec.Restart + 1
		}
		s.VCPU, s.MemoryBytes, s.DiskBytes, s.Expose = previous.VCPU, previous.MemoryBytes, previous.DiskBytes, previous.Expose
	})
	if stale {
		return "", usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", i.Name, ErrStalePlan).Hint("form status %s", i.Name)
	}
	if err != nil {
		return "", err
	}
	progress.Note(ctx, KindShip, "%s gives up its latest release, and the changes that it made to variables and secrets", i.Name)
	if spec.IsConfidential() && len(spec.Fallback.Secrets) > 0 {
		err = c.sweepFormerSecrets(ctx, i)
	}
	return previous.Pack, cmp.Or(err, c.forgetReplacedSecrets(i.ID))
}

// restoreFormerSecrets signs the values again that the release of spec has replaced.
func (c *Client) restoreFormerSecrets(ctx context.Context, i api.Instance, spec crdt.Spec) error {
	if len(spec.Fallback.Secrets) == 0 {
		return nil
	}
	p, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return err
	}
	if now, _ := FindSpec(p.author, i.ID); now.Fallback.From != spec.Fallback.From {
		return usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", i.Name, ErrStalePlan).Hint("form status %s", i.Name)
	}
	current := p.author.Secrets(i.ID)
	former, err := c.requireFormerSecrets(p.author, spec)
	if err != nil {
		return err
	}
	list, err := c.openSecrets(former)
	if err != nil {
		return err
	}
	for _, s := range current {
		if !slices.ContainsFunc(former, func(f crdt.Secret) bool { return f.Name == s.Name }) {
			list = append(list, Secret{Name: s.Name, Env: s.Env, Remove: true})
		}
	}
	raws, err := p.sealAll(list)
	if err != nil || len(raws) == 0 {
		return err
	}
	return p.submit(ctx, raws)
}

// giveUpUndoneRelease prepares a change that builds on the release that serves. Without it, a change of the pack
// would bring the variables and secrets of the failed release to life. It returns the instance as it is then.
func (c *Client) giveUpUndoneRelease(ctx context.Context, i api.Instance) (api.Instance, error) {
	spec, err := c.checkGiveUp(ctx, i)
	if err == nil && spec.HasFallback() {
		i.Pack, err = c.confirmUndo(ctx, i, spec, false)
	}
	return i, err
}

// checkGiveUp refuses what giveUpUndoneRelease would refuse. It returns the spec if its release is undone.
func (c *Client) checkGiveUp(ctx context.Context, i api.Instance) (spec crdt.Spec, err error) {
	if WhyUndone(i) == "" {
		return spec, nil
	}
	au, spec, err := c.loadSpec(ctx, i)
	if err == nil {
		err = refuseUndoneConfidential(i, spec)
	}
	if err == nil && spec.HasFallback() && len(spec.Fallback.Secrets) > 0 {
		_, err = c.requireFormerSecrets(au, spec)
	}
	return spec, err
}

// ServingPack is the instance's pack, or the previous one if its release is undone.
func ServingPack(i api.Instance) string {
	if at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Undone != "" && r.Pack != "" }); at >= 0 {
		return i.Replicas[at].Pack
	}
	return i.Pack
}

// passToFallback lets a secret that the owner has just set or removed count for the previous release
// too, while that release serves. A host can start a confidential one at any time.
func (p *secretWriter) passToFallback(ctx context.Context, name string) error {
	isNamed := func(f crdt.FormerSecret) bool { return f.Name == name }
	spec, _ := FindSpec(p.author, p.inst.ID)
	former := findServingRelease(p.inst, spec).secrets
	if spec.IsConfidential() {
		former = spec.Fallback.Secrets
	}
	if !slices.ContainsFunc(former, isNamed) {
		return nil
	}
	err := p.conn.Change(ctx, p.inst, func(s *crdt.Spec) {
		s.Fallback.Secrets = slices.DeleteFunc(slices.Clone(s.Fallback.Secrets), isNamed)
	})
	if err != nil || !spec.IsConfidential() {
		return err
	}
	return p.conn.sweepFormerSecrets(ctx, p.inst)
}
