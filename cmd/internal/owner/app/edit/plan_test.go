package edit_test

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

func loadState(r *shiptest.Releases) *edit.State {
	st, err := edit.LoadState(r.T.Context(), r.Client, r.Instance())
	must(r.T, err)
	return st
}

func newPlan(r *shiptest.Releases, e edit.Edit) *edit.Plan {
	base, err := edit.LoadBase(r.T.Context(), r.Client, loadState(r), e.Basis)
	must(r.T, err)
	return base.NewPlan(e)
}

func addCPU(s *appspec.Spec) { s.VCPU++ }

func TestAPlanChoosesTheFallback(t *testing.T) {
	trial := &edit.Trial{Within: time.Minute}
	for name, c := range map[string]struct {
		isUndone                          bool
		edit                              edit.Edit
		runsFirst, fallsBack, beginsTrial bool
	}{
		"a release":                         {edit: edit.Edit{Change: addCPU, Trial: trial}, runsFirst: true, fallsBack: true, beginsTrial: true},
		"a release that must not be undone": {edit: edit.Edit{Change: addCPU, Trial: &edit.Trial{}}, runsFirst: true},
		"the same release":                  {edit: edit.Edit{Trial: trial}, runsFirst: true},
		"a restart":                         {edit: edit.Edit{Restarts: true}, runsFirst: true},
		"a release after an undone one":     {isUndone: true, edit: edit.Edit{Change: addCPU, Trial: trial}, fallsBack: true, beginsTrial: true},
		"the undone release again":          {isUndone: true, edit: edit.Edit{Trial: trial}, fallsBack: true, beginsTrial: true},
		"a restart of an undone release":    {isUndone: true, edit: edit.Edit{Restarts: true}, fallsBack: true},
		"giving an undone release up":       {isUndone: true, edit: edit.Edit{Basis: edit.OnServing}, runsFirst: true},
		"a release on the one that serves": {
			isUndone: true, edit: edit.Edit{Basis: edit.OnServing, Change: addCPU, Trial: trial}, runsFirst: true, fallsBack: true, beginsTrial: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := shiptest.NewReleases(t)
			if c.isUndone {
				r.ShipBroken()
			}
			before, after := r.Spec(), newPlan(r, c.edit).Result()
			if runsFirst := after.Pack == r.First.Pack; runsFirst != c.runsFirst {
				t.Errorf("runs the first pack: %v, want %v", runsFirst, c.runsFirst)
			}
			previous, fallsBack := after.Previous()
			if fallsBack != c.fallsBack || fallsBack && (previous.Pack != r.First.Pack || previous.VCPU != r.First.VCPU) {
				t.Errorf("the fallback is %+v; want the first release: %v", after.Fallback, c.fallsBack)
			}
			if beginsTrial := after.Fallback.From > before.Generation; beginsTrial != c.beginsTrial {
				t.Errorf("begins a trial: %v, want %v", beginsTrial, c.beginsTrial)
			}
		})
	}
}

// form up plans all services first, and one may then be unready for a moment, while its database restarts.
func TestAPlanKeepsItsFallbackIfTheReplicaIsUnreadyWhenItIsSigned(t *testing.T) {
	r := shiptest.NewReleases(t)
	p := newPlan(r, edit.Edit{Change: addCPU, Trial: &edit.Trial{Within: time.Minute}})
	unready := crdt.Claim{Instance: r.First.ID, Generation: 1, Phase: crdt.ClaimUnhealthy, Pack: r.First.Pack, SpecGeneration: r.First.Generation}
	must(t, r.State.SetClaims(t.Context(), []crdt.Claim{unready}))
	_, _, err := edit.Sign(t.Context(), r.Client, loadState(r), p)
	must(t, err)
	if signed := r.Spec(); !signed.HasFallback() {
		t.Errorf("the release has no fallback: %+v", signed)
	}
}

func TestSignRefusesThePlanOfAnotherGeneration(t *testing.T) {
	r := shiptest.NewReleases(t)
	p := newPlan(r, edit.Edit{Change: addCPU})
	must(t, edit.Spec(t.Context(), r.Client, r.Instance(), func(s *appspec.Spec) { s.Replicas++ }))
	if _, isSigned, err := edit.Sign(t.Context(), r.Client, loadState(r), p); isSigned || !errors.Is(err, edit.ErrRaced) {
		t.Errorf("signed: %v, %v", isSigned, err)
	}
}
