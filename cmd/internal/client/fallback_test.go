package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
)

// releases is an instance whose first release has been ready.
type releases struct {
	*node
	c     *Client
	first crdt.Spec
}

func newReleases(t *testing.T) *releases {
	t.Parallel()
	n := newNode(t)
	r := &releases{node: n, c: n.dial()}
	r.ship("one", ShipRequest{Secrets: password("old")})
	r.first = r.spec()
	r.claim(r.first, crdt.ReleaseState{})
	return r
}

func password(value string) []Secret {
	return []Secret{{Name: "PASSWORD", Value: []byte(value), Env: true}}
}

func (r *releases) spec() crdt.Spec { return r.instances()[0] }

func (r *releases) instance() api.Instance {
	i, err := r.c.API().Instance(r.t.Context(), r.spec().ID)
	must(r.t, err)
	return i
}

func (r *releases) ship(files string, request ShipRequest) {
	request.Pack, request.Name = putPack(r.t, r.c, files), "web"
	shipNow(r.t, r.c, request)
}

func (r *releases) claim(runs crdt.Spec, state crdt.ReleaseState) {
	must(r.t, r.state.SetClaims(r.t.Context(), []crdt.Claim{{Instance: runs.ID, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
		Pack: runs.Pack, SpecGeneration: runs.Generation, Release: state}}))
}

// shipBroken ships a release with another password, which the node undoes.
func (r *releases) shipBroken() crdt.Spec {
	r.ship("broken", ShipRequest{Secrets: password("wrong")})
	r.claim(r.first, crdt.ReleaseState{Trial: r.spec().Fallback.From, Undone: "it exits"})
	return r.spec()
}

func (r *releases) wantFallback(want crdt.Spec) {
	r.t.Helper()
	if got, ok := new(r.spec()).Previous(); !ok || got.ReleaseID() != want.ReleaseID() {
		r.t.Fatalf("the fallback is %+v, want %+v", r.spec().Fallback, want)
	}
}

func TestReleaseFallsBackToTheLastOneThatWasReady(t *testing.T) {
	r := newReleases(t)
	r.ship("two", ShipRequest{})
	r.wantFallback(r.first)
	r.ship("three", ShipRequest{}) // before two was ready
	r.wantFallback(r.first)
	third := r.spec()
	r.claim(third, crdt.ReleaseState{})
	if r.ship("three", ShipRequest{}); r.spec().Generation != third.Generation {
		t.Error("a ship without changes has signed one")
	}
	r.ship("four", ShipRequest{})
	r.wantFallback(third)
}

func TestUndoneReleaseIsTriedAgainWithTheSameFallback(t *testing.T) {
	for name, again := range map[string]func(*releases){
		"the same ship": func(r *releases) { r.ship("broken", ShipRequest{Secrets: password("wrong")}) },
		"another ship":  func(r *releases) { r.ship("mended", ShipRequest{Secrets: password("third")}) },
		"a restart":     func(r *releases) { must(r.t, r.c.Restart(r.t.Context(), r.instance())) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newReleases(t)
			old := r.state.View().Secrets(r.first.ID)[0].Sum
			broken := r.shipBroken()
			again(r)
			r.wantFallback(r.first)
			if f := r.spec().Fallback; f.From == broken.Fallback.From || len(f.Secrets) != 1 || !slices.Equal(f.Secrets[0].Sum, old[:]) {
				t.Errorf("want a new trial that names the first password: %+v", f)
			}
		})
	}
}

func TestShippingThePreviousFilesAgainKeepsTheirDisk(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	r.ship("one", ShipRequest{Secrets: password("old")})
	if s := r.spec(); plan.Incarnation(&s, s.Pack) != plan.Incarnation(&r.first, r.first.Pack) {
		t.Errorf("the disk is %s, want %s", s.Disk, r.first.Disk)
	}
}

func TestRollbackOfAnUndoneReleaseGoesBackOnlyOnce(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	done, err := r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance()})
	must(t, err)
	if s := r.spec(); done.Pack != r.first.Pack || s.ReleaseID() != r.first.ReleaseID() || s.Fallback.From != 0 {
		t.Errorf("got %+v, want %+v", s, r.first)
	}
}

func TestNoRollbackSignsNoFallback(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	if r.ship("broken", ShipRequest{NoRollback: true}); r.spec().Fallback.From != 0 {
		t.Errorf("%+v", r.spec().Fallback)
	}
}
