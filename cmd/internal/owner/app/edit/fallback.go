package edit

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/codes"
)

// A release names the one that serves as its fallback, so that the nodes can undo it by themselves
// (decision 74). The spec keeps the failed release until the owner changes it.

// ServingRelease is the release that an instance's users get.
type ServingRelease struct {
	Spec    appspec.Spec
	Secrets []appspec.FormerSecret // those that differ from the instance's current secrets
	works   bool                   // it is worth returning to
	// IsFallback is true if the instance's own release is on trial or undone.
	IsFallback         bool
	Undone             bool
	isUndoneEverywhere bool
	latest             appspec.Spec // with isFallback: the instance's own
}

// FindServingRelease returns spec or its fallback, whichever serves in the instance i.
func FindServingRelease(i api.Instance, spec appspec.Spec) ServingRelease {
	i.Pack = spec.Pack // i may be from before the last change
	serving := appinfo.FindServing(i, spec.Fallback.Pack)
	previous, hasFallback := reach.Previous(&spec)
	if !hasFallback || !serving.IsFallback {
		return ServingRelease{Spec: spec, works: isWorking(i, spec)}
	}
	spec.Env = maps.Clone(spec.Env)
	return ServingRelease{
		Spec: previous, Secrets: spec.Fallback.Secrets, works: true, latest: spec,
		IsFallback: true, Undone: serving.Undone != "", isUndoneEverywhere: serving.IsUndoneEverywhere,
	}
}

// isWorking reports whether a live replica is ready, or reboots on the owner's order and not after a failure.
func isWorking(i api.Instance, spec appspec.Spec) bool {
	isRestarted := spec.Restart > 0 && spec.Phase != appspec.PhaseStopped && len(spec.Restores) == 0 && i.Status == api.StatusPending
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		isRebooting := r.Code == codes.Stopping || r.Phase == string(crdt.ClaimLaunching) && r.Code != codes.VMRestarting
		isServing := r.Ready && r.Code != codes.Completed // a job that has completed must not run again
		return r.Live != "dead" && (isServing || isRestarted && isRebooting)
	})
}

// OrLatest returns the spec of r if the latest release is undone, and otherwise latest.
func (r ServingRelease) OrLatest(latest appspec.Spec) appspec.Spec {
	if r.Undone {
		return r.Spec
	}
	return latest
}

// HasDiskInUse reports whether a return to r leaves the replicas their present disks.
func (r ServingRelease) HasDiskInUse(latest appspec.Spec) bool {
	return r.isUndoneEverywhere || r.Undone && r.Spec.Pack == latest.Pack || release.DiskOf(r.Spec) == release.DiskOf(latest)
}

// ReplacedBy returns the release whose disk a ship of pack keeps or sets aside.
func (r ServingRelease) ReplacedBy(latest appspec.Spec, pack string) appspec.Spec {
	if r.IsFallback && pack != latest.Pack {
		return r.Spec
	}
	return r.OrLatest(latest)
}

// findSecrets turns an instance's current secrets into those of r. It takes their values from kept, or else from
// unnamed. A secret whose value is in neither has no Box.
func (r ServingRelease) findSecrets(current, kept, unnamed []crdt.Secret) []crdt.Secret {
	all := slices.Clone(current)
	for _, f := range r.Secrets {
		if !release.IsAppSecret(f.Name) { // a delegate can write a fallback
			continue
		}
		isNamed := func(s crdt.Secret) bool { return s.Name == f.Name }
		all = slices.DeleteFunc(all, isNamed)
		if len(f.Sum) == 0 { // the latest release has added it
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

// ConfirmFallback returns the edit that makes the fallback of a spec the instance's own release.
func ConfirmFallback(spec appspec.Spec) Edit {
	return Edit{Verb: VerbRollback, Basis: onFallback, Check: func(st *State) error {
		if !st.Serving.IsFallback || st.Spec.Fallback.From != spec.Fallback.From {
			return usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", spec.Name, ErrStalePlan).Hint("{form status %s}", spec.Name)
		}
		return nil
	}}
}

// Rotate submits what sign changes about one secret. That counts for the previous release too, while that release
// serves. A host can start a confidential one at any time.
func (p *SecretWriter) Rotate(ctx context.Context, name string, sign func() ([][]byte, error)) error {
	return p.retryRaces(ctx, func() error { return p.tryRotate(ctx, name, sign) })
}

func (p *SecretWriter) tryRotate(ctx context.Context, name string, sign func() ([][]byte, error)) error {
	st, err := ReadState(ctx, p.Client, p.Author, p.Instance)
	if err != nil {
		return err
	}
	raws, err := sign()
	if err != nil {
		return err
	}
	isNamed := func(f appspec.FormerSecret) bool { return f.Name == name }
	isPassed := (st.Serving.IsFallback || st.Spec.IsConfidential()) && slices.ContainsFunc(st.Spec.Fallback.Secrets, isNamed)
	if isPassed {
		base, err := LoadBase(ctx, p.Client, st, OnLatest)
		if err != nil {
			return err
		}
		_, more, err := signEditedSpec(p.Client, st, base.NewPlan(Edit{Change: func(s *appspec.Spec) {
			s.Fallback.Secrets = slices.DeleteFunc(slices.Clone(s.Fallback.Secrets), isNamed)
		}}))
		if err != nil {
			return err
		}
		raws = append(raws, more...)
	}
	if len(raws) == 0 {
		return nil
	}
	if err := SubmitOn(ctx, p.Client, st.Spec, st.Secrets, raws); err != nil || !isPassed {
		return err
	}
	if err := p.Client.LearnSigned(ctx, p.Author, p.Instance.ID); err != nil || !st.Spec.IsConfidential() {
		return err
	}
	return sweepFormerSecrets(ctx, p.Client, p.Instance)
}
