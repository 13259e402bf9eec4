package client

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/release"
)

func variable(name, value string) Settings {
	return Settings{Env: Edits{Set: map[string]string{name: value}}, KeepSSHKeys: true}
}

func (r *releases) becomeReady() { r.claim(r.spec(), crdt.ReleaseState{}) }

func (r *releases) returnTo(number int) {
	r.t.Helper()
	var packs []string
	for _, e := range r.list() {
		packs = append(packs, e.Pack)
	}
	must(r.t, r.state.SetNode(r.t.Context(), crdt.Node{Holds: packs}))
	_, err := r.c.Return(r.t.Context(), ReturnRequest{Instance: r.instance(), Release: number})
	must(r.t, err)
	r.becomeReady()
}

func (r *releases) wantFirst(password string) {
	r.t.Helper()
	if s := r.spec(); s.Pack != r.first.Pack || len(s.Env) > 0 || r.passwordOf(s.ID) != password {
		r.t.Fatalf("want the first release with the password %s; got %s, %v and %s", password, s.Pack, s.Env, r.passwordOf(s.ID))
	}
}

func (r *releases) list() []ReleaseRecord {
	list, err := r.c.ListReleases(r.t.Context(), r.instance())
	must(r.t, err)
	return list
}

func TestReturnBringsBackFilesVariablesAndSecretsAndSkipsFailures(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	r.ship("two", ShipRequest{Settings: variable("DB", "new"), Secrets: password("new")})
	r.becomeReady()
	r.returnTo(0)
	r.wantFirst("old")
	got := ""
	for _, e := range r.list() {
		got += fmt.Sprintf("\n%d %s %s: %s", e.Number, e.State, e.Verb, release.Summarize(e.Changes))
	}
	if want := `
4 current rollback: other pack, variable DB removed, secret PASSWORD changed
3 earlier ship: other pack, DB=new, secret PASSWORD changed
2 undone ship: other pack, secret PASSWORD changed
1 earlier ship: secret PASSWORD added`; got != want {
		t.Errorf("got%s\nwant%s", got, want)
	}
	if r.returnTo(0); r.spec().Env["DB"] != "new" || r.passwordOf(r.first.ID) != "new" {
		t.Error("a second rollback does not undo the first")
	}
	_, err := r.c.SetSecret(t.Context(), r.instance(), "PASSWORD", []byte("rotated"), nil)
	must(t, err)
	r.returnTo(1)
	r.wantFirst("rotated")
}

func TestTheLastTenReleasesReturnWithTheSameDisk(t *testing.T) {
	r := newReleases(t)
	for n := 2; n <= crdt.MaxRecords; n++ {
		must(t, r.c.Update(t.Context(), r.instance(), variable("DB", fmt.Sprint(n))))
		r.becomeReady()
	}
	r.returnTo(1)
	if r.wantFirst("old"); release.DiskOf(r.spec()) != release.DiskOf(r.first) {
		t.Error("a change of variables has replaced the disk")
	}
	if _, err := r.c.Return(t.Context(), ReturnRequest{Instance: r.instance(), Release: 1}); ExitCode(err) != api.ExitNotFound {
		t.Errorf("the eleventh release: %v", err)
	}
}

func TestFailedReleasesDoNotPushOutTheOneThatServed(t *testing.T) {
	r := newReleases(t)
	for range crdt.MaxRecords + 2 {
		r.shipBroken()
	}
	r.ship("two", ShipRequest{})
	r.becomeReady()
	r.returnTo(0)
	r.wantFirst("old")
}

func TestTheMostAndLargestSecretsReturn(t *testing.T) {
	r := newReleases(t)
	for _, letter := range []byte("ab") {
		var secrets []Secret
		for n := range crdt.MaxSecrets - 1 {
			secrets = append(secrets, Secret{Name: fmt.Sprint("S", n), Value: bytes.Repeat([]byte{letter}, crdt.MaxSecretValue)})
		}
		r.ship("one", ShipRequest{Secrets: secrets})
	}
	r.returnTo(0)
	opened, err := r.c.openSecrets(r.state.View().Secrets(r.first.ID))
	must(t, err)
	for _, s := range opened[1:crdt.MaxSecrets] {
		if string(s.Value) != strings.Repeat("a", crdt.MaxSecretValue) {
			t.Fatalf("%s has not returned", s.Name)
		}
	}
}

func TestCommandsAtOnceAllCount(t *testing.T) {
	r := newReleases(t)
	var g errgroup.Group
	i := r.instance()
	for n := range 6 {
		g.Go(func() error { return r.c.Update(t.Context(), i, variable(fmt.Sprint("V", n), "set")) })
	}
	must(t, g.Wait())
	if r.wantFallback(r.first); len(r.spec().Env) != 6 || r.list()[0].Number != 7 {
		t.Errorf("got %v in release %d", r.spec().Env, r.list()[0].Number)
	}
}

func TestRecordsFromAnOlderNodeReachTheSwarmWithTheNextRelease(t *testing.T) {
	r := newReleases(t)
	r.old.Store(true)
	r.ship("two", ShipRequest{Secrets: password("new")})
	r.becomeReady()
	r.old.Store(false)
	r.ship("three", ShipRequest{})
	r.becomeReady()
	must(t, r.c.forgetLocalRecords(r.first.ID))
	r.returnTo(1)
	r.wantFirst("old")
}

func TestTheReleasesOfALimitedKeyOutliveIt(t *testing.T) {
	r := newReleases(t)
	key, cfg := testKey(5), r.c.cfg
	must(t, r.c.Delegate(t.Context(), r.instance(), stmt.KeyOf(key), true))
	cfg.ActsFor, cfg.Key = stmt.KeyOf(ownerKey), func() (ed25519.PrivateKey, error) { return key, nil }
	ci, err := Dial(t.Context(), cfg)
	must(t, err)
	defer func() { must(t, ci.Close()) }()
	must(t, ci.Change(t.Context(), r.instance(), variable("DB", "ci").change))
	_, err = r.c.RemoveDevice(t.Context(), stmt.KeyOf(key))
	must(t, err)
	if list := r.list(); len(list) != 2 || list[0].Author != stmt.KeyOf(key) {
		t.Errorf("%+v", list)
	}
}

func TestADeletionRecordsTheReleaseThatServedUntilItIsErased(t *testing.T) {
	r := newReleases(t)
	r.shipBroken()
	_, err := r.c.Delete(t.Context(), r.instance())
	must(t, err)
	list, err := r.c.DeletedRecords(t.Context())
	must(t, err)
	secrets, err := r.c.OpenRecordSecrets(list[0])
	if must(t, err); list[0].Spec.Pack != r.first.Pack || string(secrets[0].Value) != "old" {
		t.Errorf("the record has the failed release: %+v", list[0].Spec)
	}
	must(t, r.c.eraseRecords(t.Context(), list))
	if list, err = r.c.DeletedRecords(t.Context()); err != nil || len(list) > 0 {
		t.Errorf("%d records remain: %v", len(list), err)
	}
}

func TestOnlyANamedReleaseMakesAPrivatePortPublicAgain(t *testing.T) {
	r := newReleases(t)
	for _, port := range []string{"80/tcp public", "80/tcp"} {
		must(t, r.c.signNext(t.Context(), r.instance(), edit{verb: verbShip, change: func(s *crdt.Spec) { s.Expose = []string{port} }}))
	}
	if _, err := r.c.PlanReturn(t.Context(), ReturnRequest{Instance: r.instance()}); err == nil || !strings.Contains(err.Error(), "private now") {
		t.Errorf("want a refusal: %v", err)
	}
	r.returnTo(2)
}

func TestARotatedComposeVariableOutlastsRollbacksAndOldFiles(t *testing.T) {
	r := newReleases(t)
	request := ShipRequest{Pack: putPack(t, r.c, "one")}
	for _, value := range []string{"first", "leaked"} {
		var err error
		request.Secrets, err = BundleVariables(map[string]string{"APP_KEY": value})
		must(t, err)
		r.ship("one", request)
		r.becomeReady()
	}
	if got := release.Summarize(r.list()[0].Changes); got != "secret APP_KEY changed" {
		t.Errorf("the release shows %q", got)
	}
	_, err := r.c.SetSecret(t.Context(), r.instance(), "APP_KEY", []byte("rotated"), nil)
	must(t, err)
	p, err := r.c.PlanReturn(t.Context(), ReturnRequest{Instance: r.instance()})
	if must(t, err); len(p.Changes) > 0 || fmt.Sprint(p.KeptSecrets) != "[APP_KEY]" {
		t.Errorf("the plan changes %v, and keeps %v", p.Changes, p.KeptSecrets)
	}
	r.returnTo(0)
	if s, err := r.c.ReadSecret(t.Context(), r.instance(), "APP_KEY"); err != nil || !s.Env || string(s.Value) != "rotated" {
		t.Errorf("the app gets %+v: %v", s, err)
	}
	if notes := fmt.Sprint(planShip(t, r.c, request).Notices); !strings.Contains(notes, "form secret rm web APP_KEY") {
		t.Errorf("a ship does not say that its value has no effect: %s", notes)
	}
}

func TestOneSecretTooManyDoesNotAdviseDeletingInstances(t *testing.T) {
	r := newReleases(t)
	var all []Secret
	for n := range crdt.MaxSecrets {
		all = append(all, Secret{Name: fmt.Sprint("key", n), Value: []byte("x")})
	}
	r.ship("one", ShipRequest{Secrets: all[1:]}) // it adds one
	_, err := r.c.SetSecret(t.Context(), r.instance(), "more", []byte("x"), nil)
	if _, hints, code := Explain(err); code != api.ExitUsage || len(hints) != 1 || !strings.Contains(hints[0], "form secret rm") {
		t.Errorf("got %v, with exit code %d and the hints %q", err, code, hints)
	}
}
