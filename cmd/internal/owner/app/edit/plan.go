package edit

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
)

// Trial makes the result of an edit a release that the nodes undo if it fails.
type Trial struct {
	Within time.Duration // the release must become ready in this time; 0 means that the nodes do not undo it
	// AllowsConflicts lets the app's data hide files of the release.
	AllowsConflicts bool
	Secrets         []string // the names of those that the edit sets to another value, or removes
}

// Plan is an edit with what follows from it for every verb: sealed variables, the restart, the fallback and its domains,
// the grant, and the schedules of jobs. It decides by its Base alone, so it signs what its Result has shown.
type Plan struct {
	base *Base
	edit Edit

	whyNoFallback error // why the nodes could not undo the release that Change has made last
	isReviewed    bool
}

// NewPlan completes an edit. It ignores the edit's Basis, which LoadBase has taken, and its Check.
func (b *Base) NewPlan(e Edit) *Plan { return &Plan{base: b, edit: e} }

// Result returns the spec that Sign would sign.
func (p *Plan) Result() appspec.Spec {
	s := p.base.latest.Clone()
	p.Change(&s)
	return s
}

// Change turns the instance's spec into that of the plan.
func (p *Plan) Change(s *appspec.Spec) {
	b, e := p.base, p.edit
	if b.EndsLatest {
		b.giveUp(s)
	}
	if e.Change != nil {
		e.Change(s)
	}
	grant.Follow(b.Spec, s)
	if b.Spec.ID == "" { // Sign seals its variables, once it has an ID
		return
	}
	if e.Verb != VerbRollback { // a stored release may have plain values, and returns as it was
		s.Env = b.sealer.Seal(s.Env, b.latest.Env, func(name string) bool { return !b.hasValue(name, s.Env[name]) })
	}
	s.Jobs = b.sealer.SealJobs(s.Jobs, b.latest.Jobs, false)
	jobspec.ForgetPause(&b.Spec, s)
	p.whyNoFallback = p.chooseFallback(s)
	b.keepFormerDomains(&b.Spec, s)
}

// hasValue reports whether the latest release or its fallback has this text in a variable.
func (b *Base) hasValue(name, text string) bool {
	latest, isLatest := b.latest.Env[name]
	former, isFormer := b.latest.Fallback.Env[name]
	return isLatest && latest == text || isFormer && former == text
}

// chooseFallback completes an edited spec. While the previous release serves, it stays the fallback: a restart must
// not replace it by the release that failed.
func (p *Plan) chooseFallback(s *appspec.Spec) error {
	b, serving := p.base, p.base.Serving
	restarts := p.edit.Restarts || b.mustRestart
	staysUndone := serving.Undone && s.HasFallback()
	if restarts && staysUndone && !s.IsConfidential() {
		s.RestartBoth()
	} else if restarts {
		s.Restart, staysUndone = b.latest.Restart+1, false
	}
	switch {
	case p.edit.Trial != nil:
		return p.beginTrial(s, *p.edit.Trial)
	case s.ReleaseID() == b.Spec.ReleaseID() || s.Fallback.From == 0 || staysUndone:
		return nil
	}
	serving.works = serving.IsFallback
	return serving.setFallback(s, nil, s.Fallback.Within())
}

// beginTrial gives a release its fallback. An edit may leave the latest release as it is; an undone one is then tried again.
func (p *Plan) beginTrial(s *appspec.Spec, t Trial) error {
	serving, isUndoable := p.base.Serving, t.Within > 0
	isSame := s.ReleaseID() == p.base.Spec.ReleaseID()
	switch {
	case isSame && !serving.IsFallback && (isUndoable || !s.IsConfidential()):
		return nil
	case !isUndoable:
		s.Fallback = appspec.Fallback{}
		return nil
	case isSame && serving.Undone:
		s.Restart++
	case isSame && s.HasFallback(): // its trial goes on
		return nil
	}
	err := serving.setFallback(s, p.base.listFormerSecrets(t.Secrets), t.Within)
	s.Fallback.AllowsConflicts = t.AllowsConflicts && s.HasFallback()
	return err
}

// listFormerSecrets returns the present state of those named secrets that belong to releases.
func (b *Base) listFormerSecrets(names []string) (all []appspec.FormerSecret) {
	for _, name := range names {
		if !release.IsAppSecret(name) {
			continue
		}
		former := appspec.FormerSecret{Name: name}
		if at := slices.IndexFunc(b.secrets, func(s crdt.Secret) bool { return s.Name == name }); at >= 0 {
			former.Env, former.Sum = b.secrets[at].Env, b.secrets[at].Sum[:]
		}
		all = append(all, former)
	}
	return all
}

// errFallbackEnds means that a confidential release gets no fallback. A fallback gets the instance's key, and only
// nodes say that it still serves, so it lasts for one release.
var errFallbackEnds = errors.New("the last release has not passed its trial, and a confidential instance gives its key to no earlier one")

// setFallback makes r the fallback of s, a changed spec. changed are the secrets that change with s.
func (r ServingRelease) setFallback(s *appspec.Spec, changed []appspec.FormerSecret, within time.Duration) error {
	if !r.works || s.ReleaseID() == r.Spec.ReleaseID() || s.Partition != r.Spec.Partition || len(s.HeldFor)+len(r.Spec.HeldFor) > 0 {
		s.Fallback = appspec.Fallback{}
		return nil
	}
	if r.IsFallback && s.IsConfidential() && (!release.RunsSameApp(*s, r.latest) || !maps.Equal(s.Env, r.latest.Env)) {
		s.Fallback = appspec.Fallback{}
		return errFallbackEnds
	}
	secrets := slices.Clone(r.Secrets)
	for _, c := range changed {
		if !slices.ContainsFunc(secrets, func(o appspec.FormerSecret) bool { return o.Name == c.Name }) {
			secrets = append(secrets, c)
		}
	}
	return s.SetFallback(&r.Spec, secrets, within)
}

// keepFormerDomains lets the fallback of next keep the domains that its release removes or changes. A limited key
// changes none.
func (b *Base) keepFormerDomains(before, next *appspec.Spec) {
	// A change of domains re-roots the spec, so outdated entries stay until there is another fallback.
	if b.isOwnersKey && (next.HasFallback() || !slices.Equal(before.Domains, next.Domains)) {
		next.Domains = reach.KeepFormerDomains(before, next)
	}
}

// Review checks after, the plan's Result, against the owner's quota, and warns if the nodes could not undo it. Sign
// does that too, unless the caller has.
func (p *Plan) Review(ctx context.Context, c *client.Client, after appspec.Spec) error {
	p.isReviewed = true
	inUse := p.base.Spec
	if p.edit.Trial != nil {
		inUse = p.base.Serving.ReplacedBy(inUse, after.Pack)
	}
	after.DiskBytes = max(after.DiskBytes, p.edit.KeptDiskBytes)
	if err := checkDiskQuota(ctx, c, inUse, after); err != nil {
		return err
	}
	if errors.Is(p.whyNoFallback, errFallbackEnds) {
		progress.Warn(ctx, client.KindConfidential, "the nodes cannot undo this release if it fails: %v\n"+
			"hint: to keep the earlier one as the fallback next time, first run: {form rollback %s}", p.whyNoFallback, after.Name)
	} else if p.whyNoFallback != nil {
		progress.Warn(ctx, client.KindShip, "the nodes cannot undo this release if it fails, because it changes too many variables or keys: %v\n"+
			"hint: to undo it yourself: {form rollback %s}", p.whyNoFallback, after.Name)
	}
	return nil
}

// returningSecrets lists all secrets afterwards, if the plan brings earlier ones back.
func (p *Plan) returningSecrets() (all []crdt.Secret, ok bool) {
	switch {
	case p.base.EndsLatest:
		return p.base.formerSecrets, true
	case p.edit.ReturnsSecrets != nil:
		return *p.edit.ReturnsSecrets, true
	}
	return nil, false
}
