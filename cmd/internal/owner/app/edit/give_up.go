package edit

import (
	"cmp"
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// CheckNext refuses an edit whose release SignNext could not build on. It changes nothing.
func CheckNext(ctx context.Context, c *client.Client, i api.Instance, e Edit) error {
	st, err := LoadState(ctx, c, i)
	if err == nil && e.endsLatest(st) {
		err = CheckGiveUp(ctx, c, st, e)
	}
	return err
}

func (e Edit) endsLatest(st *State) bool {
	return e.GivesUp && (st.Serving.Undone || e.isConfirmed && st.Serving.IsFallback)
}

// CheckGiveUp fails if the release that serves cannot become the instance's own.
func CheckGiveUp(ctx context.Context, c *client.Client, st *State, e Edit) error {
	if err := RequireTrustedServing(st); err != nil && !e.isConfirmed {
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

// buildOnServing returns an edit that first makes the release that serves the instance's own. That alone leaves its
// replicas running.
func buildOnServing(ctx context.Context, c *client.Client, st *State, e Edit) (Edit, error) {
	if err := CheckGiveUp(ctx, c, st, e); err != nil {
		return e, err
	}
	previous, change := st.Serving.Spec, e.Change
	var root *rootnode.Root
	err := c.WithStore(ctx, func(s *store.Store) (err error) {
		root, err = c.ReadPackRoot(ctx, s, previous.Pack)
		return err
	})
	if err != nil {
		return e, err
	}
	if previous.IsConfidential() {
		v, err := c.OwnerView(ctx, previous.Owner)
		if err != nil {
			return e, err
		}
		_, hasOwnSecrets := v.ReleaseSecrets(&previous)
		e.Restarts = e.Restarts || !hasOwnSecrets
	}
	e.ReturnsSecrets = func() []crdt.Secret { return st.FormerSecrets }
	domains, err := ReviveFormerDomains(ctx, c, st.Spec, st.Author.Instances())
	if err != nil {
		return e, err
	}
	e.Change = func(s *appspec.Spec) {
		*s, _ = s.Previous()
		s.Domains = domains
		KeepServiceName(s, st.Spec)
		s.Generation = st.Spec.Generation
		if root != nil {
			SetSpecPack(s, cid.MustParse(previous.Pack), root) // for its labels
		}
		s.VCPU, s.MemoryBytes, s.DiskBytes, s.Expose = previous.VCPU, previous.MemoryBytes, previous.DiskBytes, previous.Expose
		if change != nil {
			change(s)
		}
	}
	return e, nil
}

// PreviewGiveUp returns the spec on which an edit with GivesUp builds, while the latest release is undone.
func PreviewGiveUp(ctx context.Context, c *client.Client, st *State) (appspec.Spec, error) {
	e, err := buildOnServing(ctx, c, st, Edit{GivesUp: true})
	if err != nil {
		return appspec.Spec{}, err
	}
	s := st.Spec.Clone()
	e.Change(&s)
	KeepFormerDomains(c, &st.Spec, &s)
	return s, nil
}
