package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/release"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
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
	isFallback         bool
	undone             bool
	isUndoneEverywhere bool
	latest             crdt.Spec // with isFallback: the instance's own
}

func findServingRelease(i api.Instance, spec crdt.Spec) servingRelease {
	anyReplica := func(has func(api.Replica) bool) bool {
		return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && has(r) })
	}
	undone := WhyUndone(i) != ""
	passed := anyReplica(func(r api.Replica) bool { // a VM that started beside the old one serves before its trial ends
		return r.Ready && (!r.OnTrial || r.Pack == spec.Pack && r.Pack != spec.Fallback.Pack)
	})
	if previous, ok := policy.Previous(&spec); ok && (undone || !passed && anyReplica(func(r api.Replica) bool { return r.OnTrial })) {
		spec.Env = maps.Clone(spec.Env)
		return servingRelease{latest: spec, spec: previous, secrets: spec.Fallback.Secrets, works: true, isFallback: true, undone: undone, isUndoneEverywhere: IsUndoneEverywhere(i)}
	}
	isRebooting := func(r api.Replica) bool { // on the owner's order, and not after a failure
		return spec.Restart > 0 && spec.Phase != crdt.PhaseStopped && len(spec.Restores) == 0 && i.Status == api.StatusPending &&
			(r.Code == codes.Stopping || r.Phase == string(crdt.ClaimLaunching) && r.Code != codes.VMRestarting)
	}
	// A job that has completed must not run again.
	return servingRelease{spec: spec, works: anyReplica(isRebooting) || anyReplica(func(r api.Replica) bool { return r.Ready && r.Code != codes.Completed })}
}

// orLatest returns the spec of r if the latest release is undone, and otherwise latest.
func (r servingRelease) orLatest(latest crdt.Spec) crdt.Spec {
	if r.undone {
		return r.spec
	}
	return latest
}

// hasDiskInUse reports whether a return to r leaves the replicas their present disks.
func (r servingRelease) hasDiskInUse(latest crdt.Spec) bool {
	return r.isUndoneEverywhere || r.undone && r.spec.Pack == latest.Pack || release.DiskOf(r.spec) == release.DiskOf(latest)
}

// replacedBy returns the release whose disk a ship of pack keeps or sets aside.
func (r servingRelease) replacedBy(latest crdt.Spec, pack string) crdt.Spec {
	if r.isFallback && pack != latest.Pack {
		return r.spec
	}
	return r.orLatest(latest)
}

// findSecrets turns an instance's current secrets into those of r. It takes their values from kept, or else from
// unnamed. A secret whose value is in neither has no Box.
func (r servingRelease) findSecrets(current, kept, unnamed []crdt.Secret) []crdt.Secret {
	all := slices.Clone(current)
	for _, f := range r.secrets {
		if release.PartOfSecret(f.Name) != release.Release { // a delegate can write a fallback
			continue
		}
		isNamed := func(s crdt.Secret) bool { return s.Name == f.Name }
		if all = slices.DeleteFunc(all, isNamed); len(f.Sum) == 0 { // the latest release has added it
			continue
		}
		former := crdt.Secret{Name: f.Name, Env: f.Env, Sum: [32]byte(f.Sum)}
		for n, s := range slices.Concat(unnamed, kept, current) {
			if s.Sum == former.Sum && (n < len(unnamed) || isNamed(s)) {
				former.Box = s.Box
			}
		}
		all = append(all, former)
	}
	slices.SortFunc(all, func(a, b crdt.Secret) int { return strings.Compare(a.Name, b.Name) })
	return all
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
		if release.PartOfSecret(name) != release.Release {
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
		progress.Warn(ctx, KindSettings, "%s keeps the values that its undone release gave to %s\nhint: to ship without them, first run: form rollback %[1]s", p.After.Name, strings.Join(kept, ", "))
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
	if r.NoRollback {
		within = 0
	}
	return c.signNext(ctx, i, edit{change: change, trial: &within})
}

// servesPrevious reports whether an instance's release is undone, and the previous one is ready in every live replica.
func servesPrevious(i api.Instance) bool {
	return i.Code == codes.Undone && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && !r.Ready })
}

func warnUnguarded(ctx context.Context, name string, err error) {
	if errors.Is(err, errFallbackEnds) {
		progress.Warn(ctx, KindConfidential, "the nodes cannot undo this release if it fails: %v\nhint: to keep the earlier one as the fallback next time, first run: form rollback %s", err, name)
	} else if err != nil {
		progress.Warn(ctx, KindShip, "the nodes cannot undo this release if it fails, because it changes too many variables or keys: %v\nhint: to undo it yourself: form rollback %s", err, name)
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

// confirmFallback returns the edit that makes the fallback of a spec the instance's own release.
func confirmFallback(spec crdt.Spec) edit {
	return edit{verb: verbRollback, givesUp: true, isConfirmed: true, check: func(st *appState) error {
		if !st.serving.isFallback || st.spec.Fallback.From != spec.Fallback.From {
			return usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", spec.Name, ErrStalePlan).Hint("form status %s", spec.Name)
		}
		return nil
	}}
}

// ServingPack is the instance's pack, or the previous one if its release is undone.
func ServingPack(i api.Instance) string {
	if at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Undone != "" && r.Pack != "" }); at >= 0 {
		return i.Replicas[at].Pack
	}
	return i.Pack
}

// rotate submits what sign changes about one secret. That counts for the previous release too, while that release
// serves. A host can start a confidential one at any time.
func (p *secretWriter) rotate(ctx context.Context, name string, sign func() ([][]byte, error)) error {
	return p.retryRaces(ctx, func() error { return p.tryRotate(ctx, name, sign) })
}

func (p *secretWriter) tryRotate(ctx context.Context, name string, sign func() ([][]byte, error)) error {
	st, err := p.conn.readState(ctx, p.author, p.inst)
	if err != nil {
		return err
	}
	raws, err := sign()
	if err != nil {
		return err
	}
	isNamed := func(f crdt.FormerSecret) bool { return f.Name == name }
	isPassed := (st.serving.isFallback || st.spec.IsConfidential()) && slices.ContainsFunc(st.spec.Fallback.Secrets, isNamed)
	if isPassed {
		_, more, err := p.conn.signEditedSpec(ctx, st, edit{change: func(s *crdt.Spec) {
			s.Fallback.Secrets = slices.DeleteFunc(slices.Clone(s.Fallback.Secrets), isNamed)
		}})
		if err != nil {
			return err
		}
		raws = append(raws, more...)
	}
	if len(raws) == 0 {
		return nil
	}
	if err := SubmitOn(ctx, p.conn, st.spec, st.secrets, raws); err != nil || !isPassed {
		return err
	}
	if err := p.conn.learnSigned(ctx, p.author, p.inst.ID); err != nil || !st.spec.IsConfidential() {
		return err
	}
	return p.conn.sweepFormerSecrets(ctx, p.inst)
}
