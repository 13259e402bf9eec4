package rollback

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func variable(name, value string) ship.Settings {
	return ship.Settings{Env: client.Edits{Set: map[string]string{name: value}}, KeepSSHKeys: true}
}

func returnTo(r *shiptest.Releases, number int) {
	r.T.Helper()
	var packs []string
	for _, e := range listReleases(r) {
		packs = append(packs, e.Pack)
	}
	must(r.T, r.State.SetNode(r.T.Context(), crdt.Node{Holds: packs}))
	_, err := ToRelease(r.T.Context(), r.Client, ReleaseRequest{Instance: r.Instance(), Release: number})
	must(r.T, err)
	r.BecomeReady()
}

func wantFirst(r *shiptest.Releases, password string) {
	r.T.Helper()
	if s := r.Spec(); s.Pack != r.First.Pack || len(s.Env) > 0 || r.PasswordOf(s.ID) != password {
		r.T.Fatalf("want the first release with the password %s; got %s, %v and %s", password, s.Pack, s.Env, r.PasswordOf(s.ID))
	}
}

func listReleases(r *shiptest.Releases) []edit.ReleaseRecord {
	list, err := edit.ListReleases(r.T.Context(), r.Client, r.Instance())
	must(r.T, err)
	return list
}

func TestReturnBringsBackFilesVariablesAndSecretsAndSkipsFailures(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	r.Ship("two", ship.Request{Settings: variable("DB", "new"), Secrets: shiptest.Password("new")})
	r.BecomeReady()
	returnTo(r, 0)
	wantFirst(r, "old")
	got := ""
	for _, e := range listReleases(r) {
		got += fmt.Sprintf("\n%d %s %s: %s", e.Number, e.State, e.Verb, release.Summarize(e.Changes))
	}
	if want := `
4 current rollback: other pack, variable DB removed, secret PASSWORD changed
3 earlier ship: other pack, DB=new, secret PASSWORD changed
2 undone ship: other pack, secret PASSWORD changed
1 earlier ship: secret PASSWORD added`; got != want {
		t.Errorf("got%s\nwant%s", got, want)
	}
	returnTo(r, 0)
	if variables.Reveal(r.Client, r.Spec()).Env["DB"] != "new" || r.PasswordOf(r.First.ID) != "new" {
		t.Error("a second rollback does not undo the first")
	}
	_, err := secrets.Set(t.Context(), r.Client, r.Instance(), "PASSWORD", []byte("rotated"), nil)
	must(t, err)
	returnTo(r, 1)
	wantFirst(r, "rotated")
}

func TestTheLastTenReleasesReturnWithTheSameDisk(t *testing.T) {
	r := shiptest.NewReleases(t)
	for n := 2; n <= crdt.MaxRecords; n++ {
		must(t, ship.Update(t.Context(), r.Client, r.Instance(), variable("DB", fmt.Sprint(n))))
		r.BecomeReady()
	}
	returnTo(r, 1)
	wantFirst(r, "old")
	if release.DiskOf(r.Spec()) != release.DiskOf(r.First) {
		t.Error("a change of variables has replaced the disk")
	}
	if _, err := ToRelease(t.Context(), r.Client, ReleaseRequest{Instance: r.Instance(), Release: 1}); client.ExitCode(err) != api.ExitNotFound {
		t.Errorf("the eleventh release: %v", err)
	}
}

func TestFailedReleasesDoNotPushOutTheOneThatServed(t *testing.T) {
	r := shiptest.NewReleases(t)
	for range crdt.MaxRecords + 2 {
		r.ShipBroken()
	}
	r.Ship("two", ship.Request{})
	r.BecomeReady()
	returnTo(r, 0)
	wantFirst(r, "old")
}

func TestTheMostAndLargestSecretsReturn(t *testing.T) {
	testtier.NeedSlow(t)
	r := shiptest.NewReleases(t)
	for _, letter := range []byte("ab") {
		var secrets []edit.Secret
		for n := range appspec.MaxSecrets - 1 {
			secrets = append(secrets, edit.Secret{Name: fmt.Sprint("S", n), Value: bytes.Repeat([]byte{letter}, crdt.MaxSecretValue)})
		}
		r.Ship("one", ship.Request{Secrets: secrets})
	}
	returnTo(r, 0)
	opened, err := edit.OpenSecrets(r.Client, r.State.View().Secrets(r.First.ID))
	must(t, err)
	for _, s := range opened[1:appspec.MaxSecrets] {
		if string(s.Value) != strings.Repeat("a", crdt.MaxSecretValue) {
			t.Fatalf("%s has not returned", s.Name)
		}
	}
}

func TestCommandsAtOnceAllCount(t *testing.T) {
	r := shiptest.NewReleases(t)
	var g errgroup.Group
	i := r.Instance()
	for n := range 6 {
		g.Go(func() error { return ship.Update(t.Context(), r.Client, i, variable(fmt.Sprint("V", n), "set")) })
	}
	must(t, g.Wait())
	wantFallback(r, r.First)
	if len(r.Spec().Env) != 6 || listReleases(r)[0].Number != 7 {
		t.Errorf("got %v in release %d", r.Spec().Env, listReleases(r)[0].Number)
	}
}

func TestTheReleasesOfALimitedKeyOutliveIt(t *testing.T) {
	r := shiptest.NewReleases(t)
	key := clienttest.Key(5)
	must(t, admin.Delegate(t.Context(), r.Client, r.Instance(), stmt.KeyOf(key), true))
	must(t, edit.Spec(t.Context(), r.DialAs(key), r.Instance(), variable("DB", "ci").Change))
	_, err := admin.RemoveDevice(t.Context(), r.Client, stmt.KeyOf(key))
	must(t, err)
	if list := listReleases(r); len(list) != 2 || list[0].Author != stmt.KeyOf(key) {
		t.Errorf("%+v", list)
	}
}

func TestADeletionRecordsTheReleaseThatServedUntilItIsErased(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	_, err := lifecycle.Delete(t.Context(), r.Client, r.Instance())
	must(t, err)
	list, err := edit.DeletedRecords(t.Context(), r.Client)
	must(t, err)
	secrets, err := edit.OpenRecordSecrets(r.Client, list[0])
	must(t, err)
	if list[0].Spec.Pack != r.First.Pack || string(secrets[0].Value) != "old" {
		t.Errorf("the record has the failed release: %+v", list[0].Spec)
	}
	must(t, edit.EraseRecords(t.Context(), r.Client, list))
	if list, err = edit.DeletedRecords(t.Context(), r.Client); err != nil || len(list) > 0 {
		t.Errorf("%d records remain: %v", len(list), err)
	}
}

func TestOnlyANamedReleaseMakesAPrivatePortPublicAgain(t *testing.T) {
	r := shiptest.NewReleases(t)
	for _, port := range []string{"80/tcp public", "80/tcp"} {
		must(t, edit.SignNext(t.Context(), r.Client, r.Instance(), edit.Edit{Verb: edit.VerbShip, Change: func(s *appspec.Spec) { s.Expose = []string{port} }}))
	}
	if _, err := PlanToRelease(t.Context(), r.Client, ReleaseRequest{Instance: r.Instance()}); err == nil || !strings.Contains(err.Error(), "private now") {
		t.Errorf("want a refusal: %v", err)
	}
	returnTo(r, 2)
}

func TestARotatedComposeVariableOutlastsRollbacksAndOldFiles(t *testing.T) {
	r := shiptest.NewReleases(t)
	request := ship.Request{Pack: clienttest.PutPack(t, r.Client, "one")}
	for _, value := range []string{"first", "leaked"} {
		var err error
		request.Secrets, err = ship.BundleVariables(map[string]string{"APP_KEY": value})
		must(t, err)
		r.Ship("one", request)
		r.BecomeReady()
	}
	if got := release.Summarize(listReleases(r)[0].Changes); got != "secret APP_KEY changed" {
		t.Errorf("the release shows %q", got)
	}
	_, err := secrets.Set(t.Context(), r.Client, r.Instance(), "APP_KEY", []byte("rotated"), nil)
	must(t, err)
	p, err := PlanToRelease(t.Context(), r.Client, ReleaseRequest{Instance: r.Instance()})
	must(t, err)
	if len(p.Changes) > 0 || fmt.Sprint(p.KeptSecrets) != "[APP_KEY]" {
		t.Errorf("the plan changes %v, and keeps %v", p.Changes, p.KeptSecrets)
	}
	returnTo(r, 0)
	if s, err := secrets.Read(t.Context(), r.Client, r.Instance(), "APP_KEY"); err != nil || !s.Env || string(s.Value) != "rotated" {
		t.Errorf("the app gets %+v: %v", s, err)
	}
	if notes := fmt.Sprint(shiptest.Plan(t, r.Client, request).Notices); !strings.Contains(notes, "form secret rm web APP_KEY") {
		t.Errorf("a ship does not say that its value has no effect: %s", notes)
	}
}

func TestOneSecretTooManyDoesNotAdviseDeletingInstances(t *testing.T) {
	r := shiptest.NewReleases(t)
	var all []edit.Secret
	for n := range appspec.MaxSecrets {
		all = append(all, edit.Secret{Name: fmt.Sprint("key", n), Value: []byte("x")})
	}
	r.Ship("one", ship.Request{Secrets: all[1:]}) // it adds one
	_, err := secrets.Set(t.Context(), r.Client, r.Instance(), "more", []byte("x"), nil)
	if _, hints, code := client.Explain(err); code != api.ExitUsage || len(hints) != 1 || !strings.Contains(hints[0].String(), "form secret rm") {
		t.Errorf("got %v, with exit code %d and the hints %q", err, code, hints)
	}
}

func TestTheNodesCanUndoAReturnWithItsSecrets(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.Ship("two", ship.Request{Settings: variable("DB", "new"), Secrets: shiptest.Password("new")})
	r.BecomeReady()
	second := r.Spec()
	returnTo(r, 0)
	wantFirst(r, "old")
	back := r.Spec()
	if previous, ok := back.Previous(); !ok || !release.RunsSame(previous, second) || len(back.Fallback.Secrets) != 1 || back.Fallback.AllowsConflicts {
		t.Fatalf("the rollback has the fallback %+v", back.Fallback)
	}
	r.Claim(second, crdt.ReleaseState{Trial: back.Fallback.From, Undone: "it exits"})
	returnTo(r, 0)
	if !release.RunsSame(r.Spec(), second) || r.PasswordOf(second.ID) != "new" {
		t.Errorf("keeping the release that serves leads to %+v", r.Spec())
	}
}
