package edit

import (
	"cmp"
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Basis names the release on which an edit builds. The choice matters only while the latest one is on trial or undone.
type Basis int

const (
	// OnLatest changes the latest release, and leaves the one that serves as its fallback.
	OnLatest Basis = iota
	// OnServing builds on the release that serves, with its secrets, and so ends an undone one.
	OnServing
	// onFallback is for an owner who has asked for the fallback. It also ends a release on trial, and a confidential one.
	onFallback
)

// OnServingIf returns OnServing for an edit that brings another release, and otherwise OnLatest.
func OnServingIf(bringsRelease bool) Basis {
	if bringsRelease {
		return OnServing
	}
	return OnLatest
}

func (b Basis) endsLatest(st *State) bool {
	return b == OnServing && st.Serving.Undone || b == onFallback && st.Serving.IsFallback
}

// Base is an instance as an edit finds it: with the latest release, or as if the owner had given that up. It has all
// that a Plan needs from the swarm.
type Base struct {
	Spec       appspec.Spec // has no ID if the instance is new
	Serving    ServingRelease
	EndsLatest bool

	latest      appspec.Spec
	secrets     []crdt.Secret // as signed
	sealer      *variables.Sealer
	isOwnersKey bool

	// With EndsLatest:
	giveUp        func(*appspec.Spec) // turns latest into Spec
	formerSecrets []crdt.Secret
	mustRestart   bool
}

// LoadBase reads what the edits of an instance build on. It fails if the caller cannot end the latest release, and on
// needs that.
func LoadBase(ctx context.Context, c *client.Client, st *State, on Basis) (_ *Base, err error) {
	b := &Base{
		Spec: st.Spec, Serving: st.Serving, EndsLatest: on.endsLatest(st),
		latest: st.Spec, secrets: st.Secrets, isOwnersKey: c.RequireOwnersKey("change of domains") == nil,
	}
	if b.sealer, err = variables.NewSealer(c, st.Spec.ID, &st.Spec); err != nil {
		return nil, err
	}
	if !b.EndsLatest {
		return b, nil
	}
	if err := CheckBasis(ctx, c, st, on); err != nil {
		return nil, err
	}
	if err := b.loadGiveUp(ctx, c, st); err != nil {
		return nil, err
	}
	b.Spec = st.Spec.Clone()
	b.giveUp(&b.Spec)
	b.Serving = FindServingRelease(st.Instance, b.Spec)
	return b, nil
}

// loadGiveUp prepares the change that makes the release that serves the instance's own. That alone leaves its replicas
// running.
func (b *Base) loadGiveUp(ctx context.Context, c *client.Client, st *State) error {
	previous := st.Serving.Spec
	var root *rootnode.Root
	err := c.WithStore(ctx, func(s *store.Store) (err error) {
		root, err = c.ReadPackRoot(ctx, s, previous.Pack)
		return err
	})
	if err != nil {
		return err
	}
	if previous.IsConfidential() {
		v, err := c.OwnerView(ctx, previous.Owner)
		if err != nil {
			return err
		}
		_, hasOwnSecrets := v.ReleaseSecrets(&previous)
		b.mustRestart = !hasOwnSecrets
	}
	domains, err := reviveFormerDomains(ctx, c, st.Spec, st.Author.Instances())
	if err != nil {
		return err
	}
	b.formerSecrets = st.FormerSecrets
	b.giveUp = func(s *appspec.Spec) {
		*s, _ = s.Previous()
		s.Domains = domains
		KeepServiceName(s, b.latest)
		s.Generation = b.latest.Generation
		if root != nil {
			SetSpecPack(s, cid.MustParse(previous.Pack), root) // for its labels
		}
		s.VCPU, s.MemoryBytes, s.DiskBytes, s.Expose = previous.VCPU, previous.MemoryBytes, previous.DiskBytes, previous.Expose
		b.keepFormerDomains(&b.latest, s)
	}
	return nil
}

// CheckNext is CheckBasis for a caller that has no State.
func CheckNext(ctx context.Context, c *client.Client, i api.Instance, on Basis) error {
	st, err := LoadState(ctx, c, i)
	if err != nil {
		return err
	}
	return CheckBasis(ctx, c, st, on)
}

// CheckBasis fails if an edit could not build on that release. It changes nothing.
func CheckBasis(ctx context.Context, c *client.Client, st *State, on Basis) error {
	if !on.endsLatest(st) {
		return nil
	}
	if err := RequireTrustedServing(st); err != nil && on != onFallback {
		return err
	}
	if err := LoadHistory(ctx, c, st); err != nil {
		return err
	}
	return CheckReturningSecrets(c, st, st.FormerSecrets)
}

// CheckReturningSecrets fails unless the caller can give an instance these secrets.
func CheckReturningSecrets(c *client.Client, st *State, secrets []crdt.Secret) error {
	if len(release.ChangedSecrets(st.Secrets, secrets)) == 0 {
		return nil
	}
	return cmp.Or(c.RequireOwnersKey("return to earlier secrets"), newServing(st.Spec, secrets).RequireSecrets())
}

// RequireTrustedServing stops an edit that relies on a node's word that a confidential release is undone. Only the
// owner may decide that, because a host can lie about it.
func RequireTrustedServing(st *State) error {
	if !st.Serving.Undone || !st.Spec.IsConfidential() {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "a node reports that the last release of %s is undone; nothing was changed", st.Spec.Name).
		Hint("to go on with the previous release, first run: {form disk rollback %s}", st.Spec.Name)
}
