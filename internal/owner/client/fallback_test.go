package client

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/text/progress"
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

func TestAReleaseDuringARestartHasAFallback(t *testing.T) {
	r := newReleases(t)
	must(t, r.c.Restart(t.Context(), r.instance()))
	restarted := r.spec()
	must(t, r.state.SetClaims(t.Context(), []crdt.Claim{{Instance: restarted.ID, Generation: 1, Phase: crdt.ClaimLaunching, SpecGeneration: restarted.Generation}}))
	r.ship("two", ShipRequest{})
	r.wantFallback(restarted)
}

func TestUndoneReleaseIsTriedAgainWithTheSameFallback(t *testing.T) {
	for name, again := range map[string]func(*releases){
		"the same ship": func(r *releases) { r.ship("broken", ShipRequest{Secrets: password("wrong")}) },
		"another ship":  func(r *releases) { r.ship("mended", ShipRequest{Secrets: password("third")}) },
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

func TestRestartOfAnUndoneInstanceRestartsTheReleaseThatServes(t *testing.T) {
	r := newReleases(t)
	broken := r.shipBroken()
	must(t, r.c.Restart(t.Context(), r.instance()))
	previous, ok := new(r.spec()).Previous()
	if !ok || previous.Pack != r.first.Pack || plan.RestartToken(&previous) == plan.RestartToken(&r.first) {
		t.Errorf("the release that serves does not restart: %+v", r.spec().Fallback)
	}
	if r.spec().Fallback.From != broken.Fallback.From || WhyUndone(r.instance()) == "" {
		t.Error("the nodes would try the failed release again")
	}
	r.ship("broken", ShipRequest{Secrets: password("wrong")})
	if r.wantFallback(previous); WhyUndone(r.instance()) != "" {
		t.Error("a ship does not try the release again")
	}
}

func TestPlanOfARollbackRefusesBeforeAnybodyIsAsked(t *testing.T) {
	r := newReleases(t)
	r.old.Store(true) // it stores no records
	broken := r.shipBroken()
	step, err := r.c.PlanRollback(t.Context(), RollbackRequest{Instance: r.instance()})
	if must(t, err); !step.IsFallback || step.Disks != DisksStay || step.Pack != r.first.Pack || step.Replicas != r.first.Replicas {
		t.Errorf("%+v", step)
	}
	must(t, r.c.forgetLocalRecords(broken.ID)) // as on another machine
	for want, request := range map[string]RollbackRequest{"cannot go back 2": {Back: 2}, "PASSWORD": {}, ErrStalePlan.Error(): {Pack: broken.Pack}} {
		request.Instance = r.instance()
		if _, err := r.c.PlanRollback(t.Context(), request); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	if r.spec().Generation != broken.Generation {
		t.Error("a plan has signed a change")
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

func TestAChangeOfVariablesAloneHasAFallback(t *testing.T) {
	r := newReleases(t)
	set := func(value string) Settings {
		return Settings{Env: Edits{Set: map[string]string{"A": value}}, KeepSSHKeys: true}
	}
	must(t, r.c.Update(t.Context(), r.instance(), set("1")))
	if r.wantFallback(r.first); r.spec().Fallback.Seconds != uint64(DefaultReadyWithin.Seconds()) {
		t.Errorf("%+v", r.spec().Fallback)
	}
	must(t, r.c.UpdateAs(t.Context(), r.instance(), ShipRequest{Settings: set("2"), NoRollback: true}))
	if r.spec().Fallback.From != 0 {
		t.Errorf("with NoRollback: %+v", r.spec().Fallback)
	}
}

func TestNoRollbackSignsNoFallback(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	if r.ship("broken", ShipRequest{NoRollback: true}); r.spec().Fallback.From != 0 {
		t.Errorf("%+v", r.spec().Fallback)
	}
}

func TestRollbackWithARestartStartsNoTrial(t *testing.T) {
	r := newReleases(t)
	broken := r.shipBroken()
	must(t, r.c.signNext(t.Context(), r.instance(), confirmFallback(broken).withOrder(func(*crdt.Spec) {})))
	if s := r.spec(); s.Restart <= broken.Restart || s.Fallback.From != 0 {
		t.Errorf("want a restart without a fallback: %+v", s)
	}
}

func (r *releases) passwordOf(instance string) string {
	opened, err := r.c.openSecrets(r.state.View().Secrets(instance))
	if must(r.t, err); len(opened) != 1 {
		r.t.Fatalf("%d secrets, want one", len(opened))
	}
	return string(opened[0].Value)
}

func TestRollbackOfAnUndoneReleaseBringsItsSecretsBack(t *testing.T) {
	r := newReleases(t)
	r.ship("first try", ShipRequest{Secrets: append(password("worse"), Secret{Name: "ADDED", Value: []byte("x")})})
	r.shipBroken()
	_, err := r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance()})
	if must(t, err); r.passwordOf(r.first.ID) != "old" {
		t.Errorf("the password is %q", r.passwordOf(r.first.ID))
	}
}

func TestRollbackOfAnUndoneReleaseKeepsTheSitesPresentPassword(t *testing.T) {
	r := newReleases(t)
	for _, want := range []string{"the first password", "the second password"} {
		secret, err := SitePasswordSecret(want)
		must(t, err)
		serving := r.spec()
		r.claim(serving, crdt.ReleaseState{})
		r.ship("broken with "+want, ShipRequest{Secrets: []Secret{secret}})
		r.claim(serving, crdt.ReleaseState{Trial: r.spec().Fallback.From, Undone: "it exits"})
		_, err = r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance()})
		must(t, err)
		key, err := r.c.Key()
		must(t, err)
		has, err := openVerifier(key, r.state.View().Secrets(serving.ID))
		if must(t, err); r.spec().Pack != serving.Pack || has.User == "" || !has.Accepts(has.User, want) || r.spec().Labels[sitepass.Label] == "" {
			t.Fatalf("after the rollback, the site does not ask for %s", want)
		}
	}
}

func TestAnUndoneReleaseCostsNoDomainOnOlderNodes(t *testing.T) {
	r := newReleases(t)
	shop, www := domain.Rule{Host: "shop.test", Port: 80, HSTS: true}, domain.Rule{Host: "www.test", Redirect: "shop.test"}
	r.ship("one", ShipRequest{Secrets: password("old"), Domains: owndomain.Edit{HasFile: true, File: []domain.Rule{shop, www}}})
	serving := r.spec()
	r.claim(serving, crdt.ReleaseState{})
	file := owndomain.Edit{HasFile: true, File: []domain.Rule{{Host: "shop.test", Port: 3000}}}
	p, err := r.c.PlanShip(t.Context(), ShipRequest{Pack: putPack(t, r.c, "broken"), Name: "web", Domains: file})
	must(t, err)
	_, err = r.c.Apply(t.Context(), p)
	must(t, err)
	r.claim(serving, crdt.ReleaseState{Trial: r.spec().Fallback.From, Undone: "it exits"})
	r.code.Store(codes.Undone)
	r.status.Store(api.StatusFailure)
	failed := r.spec()

	err = r.c.WaitReady(t.Context(), failed.ID, Ready{Pack: failed.Pack, Shipped: p})
	if !errors.As(err, new(ReleaseFailure)) || strings.Contains(err.Error(), "domains") || len(serving.Domains) != 2 || !slices.Equal(r.spec().Domains, serving.Domains) {
		t.Errorf("the wait ends with %v, and leaves the domains %q; want %q", err, r.spec().Domains, serving.Domains)
	}
	if r.wantFallback(serving); r.spec().Fallback.From != failed.Fallback.From {
		t.Error("the nodes would try the failed release again")
	}
}

func TestRollbackWithoutTheFormerSecretsIsRefusedUntilTheyAreSet(t *testing.T) {
	r := newReleases(t)
	r.old.Store(true) // it stores no records
	broken := r.shipBroken()
	must(t, r.c.forgetLocalRecords(broken.ID)) // as on another machine
	_, err := r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance()})
	if err == nil || !strings.Contains(err.Error(), "PASSWORD") || r.spec().Generation != broken.Generation {
		t.Fatalf("want a refusal that names the secret: %v", err)
	}
	_, err = r.c.SetSecret(t.Context(), r.instance(), "PASSWORD", []byte("by hand"), nil)
	must(t, err)
	if r.wantFallback(r.first); len(r.spec().Fallback.Secrets) > 0 {
		t.Errorf("the release that serves does not get the secret: %+v", r.spec().Fallback)
	}
	_, err = r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance()})
	if must(t, err); r.passwordOf(broken.ID) != "by hand" {
		t.Errorf("the password is %q", r.passwordOf(broken.ID))
	}
}

func TestTaskOfAnUndoneInstanceRunsTheReleaseThatServes(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	task, err := r.c.signTask(t.Context(), taskRequest{TaskRequest: TaskRequest{Instance: r.instance()}}, false)
	must(t, err)
	_, err = r.state.Submit(t.Context(), task.statements...)
	if must(t, err); task.spec.Pack != r.first.Pack || r.passwordOf(task.spec.ID) != "old" {
		t.Errorf("the task has the pack %s and the password %q", task.spec.Pack, r.passwordOf(task.spec.ID))
	}
}

func TestCommitAfterAnUndoBuildsOnTheReleaseThatServes(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	if got := ServingPack(r.instance()); got != r.first.Pack {
		t.Errorf("the history starts at %s", got)
	}
	must(t, r.c.signNext(t.Context(), r.instance(), edit{givesUp: true}))
	i := r.instance()
	shipNow(t, r.c, ShipRequest{Pack: putPack(t, r.c, "commit"), Instance: i.ID, NewDisk: true, Swap: &Swap{From: i.Pack}})
	if r.passwordOf(i.ID) != "old" {
		t.Errorf("the commit has the password %q", r.passwordOf(i.ID))
	}
}

func TestAPlanAfterAnUndoneReleaseNamesWhatItKeepsOfThatRelease(t *testing.T) {
	r := newReleases(t)
	r.ship("first try", ShipRequest{Settings: Settings{Env: Edits{Set: map[string]string{"A": "1", "B": "2"}}}})
	r.shipBroken()
	ctx, heard := listen(t)
	p, err := r.c.PlanShip(ctx, ShipRequest{Name: "web", Pack: putPack(t, r.c, "mended"), Settings: Settings{Env: Edits{Set: map[string]string{"B": "2"}}}})
	if must(t, err); p.Serving.Pack != r.first.Pack || len(p.Serving.Env) != len(r.first.Env) {
		t.Errorf("the release that serves is %+v", p.Serving)
	}
	if said := strings.Join(heard.texts(progress.TypeWarning), "\n"); !strings.Contains(said, "undone release gave to A, PASSWORD\n") {
		t.Errorf("the warnings are %q", said)
	}
}

func TestARollbackReplacesADiskOnlyWhereTheReleaseStillRuns(t *testing.T) {
	previous := crdt.Spec{Pack: "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum"}
	latest := crdt.Spec{Pack: "new", Disk: "new"}
	if err := latest.SetFallback(&previous, nil, time.Minute); err != nil {
		t.Fatal(err)
	}
	i := api.Instance{Pack: latest.Pack, Replicas: []api.Replica{{Pack: previous.Pack, Undone: "it crashed"}}}
	if !findServingRelease(i, latest).hasDiskInUse(latest) {
		t.Error("the previous release has its disk already")
	}
	if i.Replicas = append(i.Replicas, api.Replica{Slot: 1, Pack: latest.Pack}); findServingRelease(i, latest).hasDiskInUse(latest) {
		t.Error("a replica that still runs the release loses its disk")
	}
}
