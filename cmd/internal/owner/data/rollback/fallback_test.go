package rollback

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

func wantFallback(r *shiptest.Releases, want appspec.Spec) {
	r.T.Helper()
	if got, ok := new(r.Spec()).Previous(); !ok || got.ReleaseID() != want.ReleaseID() {
		r.T.Fatalf("the fallback is %+v, want %+v", r.Spec().Fallback, want)
	}
}

func TestReleaseFallsBackToTheLastOneThatWasReady(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("two", ship.Request{})
	wantFallback(r, r.First)
	r.Ship("three", ship.Request{}) // before two was ready
	wantFallback(r, r.First)
	third := r.Spec()
	r.Claim(third, crdt.ReleaseState{})
	r.Ship("three", ship.Request{})
	if r.Spec().Generation != third.Generation {
		t.Error("a ship without changes has signed one")
	}
	r.Ship("four", ship.Request{})
	wantFallback(r, third)
}

func TestAReleaseDuringARestartHasAFallback(t *testing.T) {
	r := shiptest.NewReleases(t)
	must(t, lifecycle.Restart(t.Context(), r.Client, r.Instance()))
	restarted := r.Spec()
	must(t, r.State.SetClaims(t.Context(), []crdt.Claim{{Instance: restarted.ID, Generation: 1, Phase: crdt.ClaimLaunching, SpecGeneration: restarted.Generation}}))
	r.Ship("two", ship.Request{})
	wantFallback(r, restarted)
}

func TestUndoneReleaseIsTriedAgainWithTheSameFallback(t *testing.T) {
	for name, again := range map[string]func(*shiptest.Releases){
		"the same ship": func(r *shiptest.Releases) { r.Ship("broken", ship.Request{Secrets: shiptest.Password("wrong")}) },
		"another ship":  func(r *shiptest.Releases) { r.Ship("mended", ship.Request{Secrets: shiptest.Password("third")}) },
	} {
		t.Run(name, func(t *testing.T) {
			r := shiptest.NewReleases(t)
			old := r.State.View().Secrets(r.First.ID)[0].Sum
			broken := r.ShipBroken()
			again(r)
			wantFallback(r, r.First)
			if f := r.Spec().Fallback; f.From == broken.Fallback.From || len(f.Secrets) != 1 || !slices.Equal(f.Secrets[0].Sum, old[:]) {
				t.Errorf("want a new trial that names the first password: %+v", f)
			}
		})
	}
}

func TestRestartOfAnUndoneInstanceRestartsTheReleaseThatServes(t *testing.T) {
	r := shiptest.NewReleases(t)
	broken := r.ShipBroken()
	must(t, lifecycle.Restart(t.Context(), r.Client, r.Instance()))
	previous, ok := new(r.Spec()).Previous()
	if !ok || previous.Pack != r.First.Pack || previous.RestartToken() == r.First.RestartToken() {
		t.Errorf("the release that serves does not restart: %+v", r.Spec().Fallback)
	}
	if r.Spec().Fallback.From != broken.Fallback.From || appinfo.WhyUndone(r.Instance()) == "" {
		t.Error("the nodes would try the failed release again")
	}
	r.Ship("broken", ship.Request{Secrets: shiptest.Password("wrong")})
	wantFallback(r, previous)
	if appinfo.WhyUndone(r.Instance()) != "" {
		t.Error("a ship does not try the release again")
	}
}

func TestPlanOfARollbackRefusesBeforeAnybodyIsAsked(t *testing.T) {
	r := shiptest.NewReleases(t)
	broken := r.ShipBroken()
	step, err := PlanToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	must(t, err)
	if !step.IsFallback || step.Disks != DisksStay || step.Pack != r.First.Pack || step.Replicas != r.First.Replicas {
		t.Errorf("%+v", step)
	}
	r.LosesRecords.Store(true)
	for want, request := range map[string]PackRequest{"cannot go back 2": {Back: 2}, "PASSWORD": {}, edit.ErrStalePlan.Error(): {Pack: broken.Pack}} {
		request.Instance = r.Instance()
		if _, err := PlanToPack(t.Context(), r.Client, request); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	if r.Spec().Generation != broken.Generation {
		t.Error("a plan has signed a change")
	}
}

func TestShippingThePreviousFilesAgainKeepsTheirDisk(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	r.Ship("one", ship.Request{Secrets: shiptest.Password("old")})
	if s := r.Spec(); appspec.Incarnation(&s, s.Pack) != appspec.Incarnation(&r.First, r.First.Pack) {
		t.Errorf("the disk is %s, want %s", s.Disk, r.First.Disk)
	}
}

func TestRollbackOfAnUndoneReleaseGoesBackOnlyOnce(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	done, err := ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	must(t, err)
	if s := r.Spec(); done.Pack != r.First.Pack || s.ReleaseID() != r.First.ReleaseID() || s.Fallback.From != 0 {
		t.Errorf("got %+v, want %+v", s, r.First)
	}
}

func TestAChangeOfVariablesAloneHasAFallback(t *testing.T) {
	r := shiptest.NewReleases(t)
	set := func(value string) ship.Settings {
		return ship.Settings{Env: client.Edits{Set: map[string]string{"A": value}}, KeepSSHKeys: true}
	}
	must(t, ship.Update(t.Context(), r.Client, r.Instance(), set("1")))
	wantFallback(r, r.First)
	if r.Spec().Fallback.Seconds != uint64(ship.DefaultReadyWithin.Seconds()) {
		t.Errorf("%+v", r.Spec().Fallback)
	}
	must(t, ship.UpdateAs(t.Context(), r.Client, r.Instance(), ship.Request{Settings: set("2"), NoRollback: true}))
	if r.Spec().Fallback.From != 0 {
		t.Errorf("with NoRollback: %+v", r.Spec().Fallback)
	}
}

func TestNoRollbackSignsNoFallback(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	r.Ship("broken", ship.Request{NoRollback: true})
	if r.Spec().Fallback.From != 0 {
		t.Errorf("%+v", r.Spec().Fallback)
	}
}

func TestRollbackWithARestartStartsNoTrial(t *testing.T) {
	r := shiptest.NewReleases(t)
	broken := r.ShipBroken()
	must(t, edit.SignNext(t.Context(), r.Client, r.Instance(), edit.ConfirmFallback(broken).WithOrder(func(*appspec.Spec) {})))
	if s := r.Spec(); s.Restart <= broken.Restart || s.Fallback.From != 0 {
		t.Errorf("want a restart without a fallback: %+v", s)
	}
}

func TestRollbackOfAnUndoneReleaseBringsItsSecretsBack(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("first try", ship.Request{Secrets: append(shiptest.Password("worse"), edit.Secret{Name: "ADDED", Value: []byte("x")})})
	r.ShipBroken()
	_, err := ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	must(t, err)
	if r.PasswordOf(r.First.ID) != "old" {
		t.Errorf("the password is %q", r.PasswordOf(r.First.ID))
	}
}

func TestRollbackOfAnUndoneReleaseKeepsTheSitesPresentPassword(t *testing.T) {
	r := shiptest.NewReleases(t)
	for _, want := range []string{"the first password", "the second password"} {
		secret, err := ship.SitePasswordSecret(want)
		must(t, err)
		serving := r.Spec()
		r.Claim(serving, crdt.ReleaseState{})
		r.Ship("broken with "+want, ship.Request{Secrets: []edit.Secret{secret}})
		r.Claim(serving, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})
		_, err = ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
		must(t, err)
		key, err := r.Client.Key()
		must(t, err)
		has, err := secrets.OpenVerifier(key, r.State.View().Secrets(serving.ID))
		must(t, err)
		if r.Spec().Pack != serving.Pack || has.User == "" || !has.Accepts(has.User, want) || r.Spec().Labels[sitepass.Label] == "" {
			t.Fatalf("after the rollback, the site does not ask for %s", want)
		}
	}
}

func TestRollbackWithoutTheFormerSecretsIsRefusedUntilTheyAreSet(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.LosesRecords.Store(true)
	broken := r.ShipBroken()
	_, err := ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	if err == nil || !strings.Contains(err.Error(), "PASSWORD") || r.Spec().Generation != broken.Generation {
		t.Fatalf("want a refusal that names the secret: %v", err)
	}
	_, err = secrets.Set(t.Context(), r.Client, r.Instance(), "PASSWORD", []byte("by hand"), nil)
	must(t, err)
	wantFallback(r, r.First)
	if len(r.Spec().Fallback.Secrets) > 0 {
		t.Errorf("the release that serves does not get the secret: %+v", r.Spec().Fallback)
	}
	_, err = ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	must(t, err)
	if r.PasswordOf(broken.ID) != "by hand" {
		t.Errorf("the password is %q", r.PasswordOf(broken.ID))
	}
}

func TestCommitAfterAnUndoBuildsOnTheReleaseThatServes(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("first try", ship.Request{Env: client.Edits{Set: map[string]string{"A": "1"}}})
	broken, i := r.ShipBroken(), r.Instance()
	if got := appinfo.ServingPack(i); got != r.First.Pack {
		t.Errorf("the history starts at %s", got)
	}
	commit := clienttest.PutPack(t, r.Client, "commit")
	p := shiptest.Plan(t, r.Client, ship.Request{Intent: ship.ForCommit(r.First.Pack), Pack: commit, Instance: i.ID})
	if r.Spec().Generation != broken.Generation {
		t.Errorf("the plan has signed something: %+v", r.Spec())
	}
	_, err := ship.Apply(t.Context(), r.Client, p)
	must(t, err)
	now := r.Spec()
	if now.Generation != broken.Generation+1 || now.Pack != commit.String() || len(now.Env) != len(r.First.Env) {
		t.Errorf("want the commit without the variables of the undone release, by one signature; got %+v", now)
	}
	if previous, has := now.Previous(); !has || previous.ReleaseID() != r.First.ReleaseID() || len(now.Fallback.Secrets) > 0 {
		t.Errorf("the fallback is not the release that serves: %+v", now.Fallback)
	}
	if r.PasswordOf(i.ID) != "old" {
		t.Errorf("the commit has the password %q", r.PasswordOf(i.ID))
	}
}

func TestACommitIsStaleOnceTheUndoneReleaseServes(t *testing.T) {
	r := shiptest.NewReleases(t)
	broken := r.ShipBroken()
	p := shiptest.Plan(t, r.Client, ship.Request{Intent: ship.ForCommit(r.First.Pack), Pack: clienttest.PutPack(t, r.Client, "commit"), Instance: broken.ID})
	r.BecomeReady()
	if _, err := ship.Apply(t.Context(), r.Client, p); !errors.Is(err, edit.ErrStalePlan) || r.Spec().Generation != broken.Generation {
		t.Errorf("got %v, and the spec %+v", err, r.Spec())
	}
}

func TestAPlanAfterAnUndoneReleaseNamesWhatItKeepsOfThatRelease(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("first try", ship.Request{Env: client.Edits{Set: map[string]string{"A": "1", "B": "2"}}})
	r.ShipBroken()
	ctx, heard := clienttest.Listen(t)
	p, err := ship.NewPlan(ctx, r.Client, ship.Request{Name: "web", Pack: clienttest.PutPack(t, r.Client, "mended"), Env: client.Edits{Set: map[string]string{"B": "2"}}})
	must(t, err)
	if p.Serving.Pack != r.First.Pack || len(p.Serving.Env) != len(r.First.Env) {
		t.Errorf("the release that serves is %+v", p.Serving)
	}
	if said := strings.Join(heard.Texts(progress.TypeWarning), "\n"); !strings.Contains(said, "undone release gave to A, PASSWORD\n") {
		t.Errorf("the warnings are %q", said)
	}
}

func TestAPlanDuringATrialNamesWhatItKeepsOfThatRelease(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("on trial", ship.Request{Env: client.Edits{Set: map[string]string{"MODE": "a"}}})
	ctx, heard := clienttest.Listen(t)
	_, err := ship.NewPlan(ctx, r.Client, ship.Request{Name: "web", Pack: clienttest.PutPack(t, r.Client, "a colleague's")})
	must(t, err)
	if said := strings.Join(heard.Texts(progress.TypeWarning), "\n"); !strings.Contains(said, "release on trial gave to MODE\n") {
		t.Errorf("the warnings are %q", said)
	}
}

func TestARollbackReplacesADiskOnlyWhereTheReleaseStillRuns(t *testing.T) {
	previous := appspec.Spec{Pack: "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum"}
	latest := appspec.Spec{Pack: "new", Disk: "new"}
	if err := latest.SetFallback(&previous, nil, time.Minute); err != nil {
		t.Fatal(err)
	}
	i := api.Instance{Pack: latest.Pack, Replicas: []api.Replica{{Pack: previous.Pack, Undone: "it crashed"}}}
	if !edit.FindServingRelease(i, latest).HasDiskInUse(latest) {
		t.Error("the previous release has its disk already")
	}
	if i.Replicas = append(i.Replicas, api.Replica{Slot: 1, Pack: latest.Pack}); edit.FindServingRelease(i, latest).HasDiskInUse(latest) {
		t.Error("a replica that still runs the release loses its disk")
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
