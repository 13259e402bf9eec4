package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

const (
	appService   = "app: {image: app:1, volumes: [vv:/media]}"
	proxyService = "proxy: {image: app:2, restart: 'no', ports: [8000], x-formation: {public: true, domain: notes.test}}"
)

var (
	joinedProxy  = strings.Replace(proxyService, "ports", "volumes: [vv:/media], ports", 1)
	renamedProxy = strings.Replace(proxyService, "proxy", "front", 1)
)

// privateSite is a project whose proxy has a password, an added domain, an added job and a schedule of backups.
type privateSite struct {
	*composeHome
	password string
}

func newPrivateSite(t *testing.T) *privateSite {
	h := &privateSite{composeHome: newComposeHome(t)}
	h.daemon.claims = func(inner func(appspec.Spec) []crdt.Claim) func(appspec.Spec) []crdt.Claim {
		return func(s appspec.Spec) []crdt.Claim {
			if len(reach.IngressPorts(&s)) > 0 && s.Labels[sitepass.Label] == "" {
				t.Errorf("generation %d of %s is open", s.Generation, s.Name)
			}
			return inner(s)
		}
	}(h.daemon.claims)
	writeProjectFile(t, "pw", "tulip-field-42")
	h.setServices(appService, proxyService)
	h.expect("up -d --site-password proxy=pw", 0, "app created, proxy created")
	h.password = h.valueOf("proxy", sitepass.SecretName)
	h.change("proxy", func(c *client.Client, i api.Instance) error {
		_, err := backups.SignSchedule(t.Context(), c, i, backups.ScheduleRequest{Place: place.Address{To: "nightly"}}.ApplyTo(backup.Schedule{}))
		must(t, err)
		return edit.Spec(t.Context(), c, i, func(s *appspec.Spec) {
			s.Domains, s.Jobs = append(s.Domains, "added.test"), map[string]appspec.Job{"dump": {Cron: "@daily", Command: []string{"/app"}}}
			s.Labels[nodelabel.Jobs] = nodelabel.JobsRun
		})
	})
	return h
}

func (h *privateSite) change(service string, do func(*client.Client, api.Instance) error) {
	h.t.Helper()
	a, _, _ := h.app()
	must(h.t, a.withWholeInstance(h.t.Context(), "shop-"+service, do))
}

func (h *privateSite) valueOf(service, secret string) string {
	h.t.Helper()
	s := h.secret(h.service(service).ID, secret)
	frame, err := seal.Open(h.owner, s.Box, s.Sum)
	must(h.t, err)
	return string(frame.Value())
}

// expectSite checks an instance's password and schedule, and its domains and jobs.
func (h *privateSite) expectSite(service, want string) {
	h.t.Helper()
	s := h.service(service)
	if got := fmt.Sprint(reach.CurrentDomains(s.Domains), slices.Sorted(maps.Keys(s.Jobs))); got != want || h.valueOf(service, sitepass.SecretName) != h.password {
		h.t.Errorf("%s has %s, want %s and the first password", service, got, want)
	}
	if _, err := backup.ParseSchedule([]byte(h.valueOf(service, appspec.BackupsSecret)), s.ID); err != nil || s.Backups.Seconds == 0 {
		h.t.Errorf("%s has the schedule %+v: %v", service, s.Backups, err)
	}
}

func TestEverythingFollowsAServiceIntoAndOutOfAVM(t *testing.T) {
	h := newPrivateSite(t)
	h.setServices(appService, joinedProxy)
	h.expect("up -d", 0, "app updated, proxy updated", "gets the site's password of shop-proxy")
	h.expectSite("app", "[notes.test port=8000 file added.test port=8000] [proxy-dump]")
	if h.service("proxy").ID != "" || h.service("app").Jobs["proxy-dump"].Service != "proxy" {
		t.Errorf("the instances are %+v", h.daemon.View().Instances())
	}
	h.expect("up -d", 0, "app unchanged, proxy unchanged")

	// Each of these ends where an interrupted command could.
	h.setServices(appService, proxyService)
	h.expect("up -d app", 0, "app updated")
	h.states.Store("shop-proxy", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "entrypoint exited with code 1"})
	h.expect("up -d", api.ExitFailed, "app unchanged, proxy created", "password of shop-app")
	h.expectSite("proxy", "[notes.test file] []")
	h.states.Delete("shop-proxy")
	h.expect("up -d", 0, "app unchanged, proxy unchanged")
	h.expectSite("proxy", "[notes.test file added.test port=8000] [dump]")
	h.expectSite("app", "[] []")
}

func TestEverythingFollowsARenamedService(t *testing.T) {
	h := newPrivateSite(t)
	h.change("proxy", func(c *client.Client, i api.Instance) error {
		_, err := secrets.Set(t.Context(), c, i, "TOKEN", []byte(hunter), nil)
		return err
	})
	h.setServices(appService, joinedProxy)
	h.expect("up -d", api.ExitUsage, "", "form secret rm shop-proxy TOKEN")

	h.setServices(appService, renamedProxy)
	h.expect("up -d", 0, "app unchanged, front created", "shop-proxy remains")
	h.expectSite("front", "[] []")
	h.expect("up -d --remove-orphans", 0, "app unchanged, front updated, proxy deleted")
	h.expectSite("front", "[notes.test file added.test] [dump]")

	h.setServices(appService, "edge: {image: app:1, ports: [8000], x-formation: {public: true}}")
	h.expect("up -d --remove-orphans", 0, "app unchanged, edge created, front deleted")
	h.expectSite("edge", "[added.test] [dump]")
	if h.valueOf("edge", "TOKEN") != hunter {
		t.Error("the secret has another value")
	}

	h.setServices(appService, "other: {image: app:1, ports: [80], x-formation: {public: true}}")
	h.expect("up -d --remove-orphans", 0, "app unchanged, other created, edge stopped", "gets the site's password of shop-edge")
	if secrets := h.daemon.View().Secrets(h.service("other").ID); slices.ContainsFunc(secrets, func(s crdt.Secret) bool { return s.Name == "TOKEN" }) {
		t.Error("another program has got the secret")
	}
}

func TestAPasswordOutlastsItsInstance(t *testing.T) {
	h := newPrivateSite(t)
	h.expect("down --volumes", 0, "app deleted, proxy deleted")
	h.setServices("front: {image: app:2, ports: [8000], x-formation: {public: true}}")
	h.expect("up -d", 0, "front created", "password of the deleted shop-proxy")
	h.expect("down --volumes", 0, "front deleted")
	h.setServices(appService, joinedProxy)
	h.expect("up -d", 0, "app created, proxy created", "password of the deleted shop-proxy")
}

func TestTwoPasswordsDoNotShareAVM(t *testing.T) {
	h := newPrivateSite(t)
	h.expect("up -d --site-password app=pw", 0, "app updated, proxy unchanged")
	before := h.service("app").Generation
	h.setServices(appService, joinedProxy)
	h.expect("up -d", api.ExitUsage, "", "--site-password app=FILE")
	if h.service("app").Generation != before {
		t.Error("the refused project has changed")
	}
	h.expect("up -d --site-password app=pw", 0, "app updated, proxy updated")
}

func TestAnInterruptedUpOpensNoSite(t *testing.T) {
	h := newPrivateSite(t)
	h.setServices(appService, joinedProxy)
	h.expect("up -d", 0, "app updated, proxy updated")
	h.setServices(appService, renamedProxy)
	h.expect("up -d app", 0, "app updated")
	h.expect("up -d", 0, "app unchanged, front created")
	h.expectSite("front", "[notes.test file added.test port=8000] [dump]")

	h.setServices(appService, proxyService)
	h.expect("up -d --remove-orphans", 0, "app unchanged, proxy created, front deleted")
	h.expectSite("proxy", "[notes.test file added.test port=8000] [dump]")

	h.setServices(appService, "proxy: {image: app:2}", "cache: {image: app:1, ports: [80], x-formation: {domain: notes.test}}")
	h.expect("up -d proxy", 0, "proxy updated")
	h.expect("up -d cache", 0, "cache created", "gets the site's password")
}

func TestALimitedKeyCannotLeaveAPasswordBehind(t *testing.T) {
	h := newPrivateSite(t)
	file := filepath.Join(h.dir, "ci.key")
	must(t, keystore.Save(file, testKey(7), nil))
	if code, _, talk := h.form("key", "device", "add", stmt.KeyOf(testKey(7)).String(), "--may", "deploy:shop-app,deploy:shop-proxy"); code != 0 {
		t.Fatal(talk)
	}
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())
	before := h.service("app").Generation
	for _, name := range []string{"proxy", "front"} {
		h.setServices(appService, name+": {image: app:2, volumes: [vv:/media], ports: [8000], x-formation: {public: true}}")
		h.expect("up -d", api.ExitNotAllowed, "", "password or secrets of shop-proxy")
		if h.service("app").Generation != before {
			t.Errorf("%s: the refused project has changed", name)
		}
	}
}

func (h *privateSite) edit(service string, mutate func(*appspec.Spec)) {
	h.t.Helper()
	h.change(service, func(c *client.Client, i api.Instance) error { return edit.Spec(h.t.Context(), c, i, mutate) })
}

func TestTheSettingsOfCommandsFollowAService(t *testing.T) {
	h := &privateSite{composeHome: newComposeHome(t)}
	const rest = "image: app:2, restart: 'no', expose: [8000], x-formation: {jobs: {dump: {schedule: '@daily', command: [/app]}}}}"
	expectSettings := func(service string) {
		t.Helper()
		if s := h.plainSpec(h.service(service).ID); !reach.IsPublic(&s, "tcp", 8000) || s.Env["AUTH"] != "on" || s.Region != "eu" || s.Labels["disk"] != "ssd" || !s.JobsPaused {
			t.Fatalf("%s is %+v", service, s)
		}
	}
	h.setServices(appService, "proxy: {"+rest)
	h.expect("up -d --public proxy", 0, "app created, proxy created")
	h.edit("proxy", func(s *appspec.Spec) {
		s.Env["AUTH"], s.Region, s.Labels["disk"], s.JobsPaused, s.Replicate = "on", "eu", "ssd", true, "off"
	})
	if code, _, talk := h.form("key", "device", "add", stmt.KeyOf(testKey(7)).String(), "--may", "deploy:shop-proxy"); code != 0 {
		t.Fatal(talk)
	}
	h.setServices(appService, "front: {"+rest)
	h.expect("up -d --remove-orphans", 0, "app unchanged, front created, proxy deleted", "stays public", "--may deploy:shop-proxy,deploy:shop-front")
	expectSettings("front")
	if h.service("front").Replicate != "off" {
		t.Error("the mode of copies is lost")
	}
	h.expect("down", 0, "app stopped, front deleted")
	h.expect("up -d", 0, "app started, front created")
	expectSettings("front")

	h.setServices(appService, "front: {volumes: [vv:/media], "+rest)
	h.edit("app", func(s *appspec.Spec) { s.Env["AUTH"] = "off" })
	h.expect("up -d", api.ExitUsage, "", "--env AUTH-")
	h.edit("app", func(s *appspec.Spec) { delete(s.Env, "AUTH") })
	h.expect("up -d", api.ExitUsage, "", "--label disk-")
	h.edit("app", func(s *appspec.Spec) { s.Labels["disk"] = "ssd" })
	h.expect("up -d", api.ExitUsage, "", "--region ''")
	h.edit("app", func(s *appspec.Spec) { s.Region = "eu" })
	h.expect("up -d", 0, "app updated, front updated")
	expectSettings("app")

	h.setServices(appService, "front: {"+rest)
	h.expect("up -d app", 0, "app updated")
	h.expect("up -d", 0, "app unchanged, front created")
	expectSettings("front")
	h.edit("front", func(s *appspec.Spec) { s.Replicas = 3 })
	h.expect("up -d", 0, "app unchanged, front updated", "set scale: 3")

	h.setServices(appService, "edge: {"+rest)
	h.expect("up -d --private edge", 0, "app unchanged, edge created")
	if s := h.service("edge"); len(reach.PublicPorts(&s)) > 0 {
		t.Error("--private has no effect")
	}
}

func TestAChangedServiceGetsThePasswordWithItsFirstPublicPort(t *testing.T) {
	h := newPrivateSite(t)
	h.setServices(appService, "front: {image: app:2, ports: [80]}")
	h.expect("up -d", 0, "app unchanged, front created")
	h.expect("up -d --public front", 0, "app unchanged, front updated", "password of shop-proxy")
	h.expect("down --volumes --remove-orphans", 0, "app deleted, front deleted, proxy deleted")
	h.setServices("edge: {image: app:2, ports: [3000]}")
	h.expect("up -d --public edge", 0, "edge created", "password of the deleted")
}

// A split can leave out the pack that closed a port. Only the spec then has it closed.
func TestUpReopensAWithdrawnPortOnlyOnRequest(t *testing.T) {
	h := &privateSite{composeHome: newComposeHome(t)}
	withdraw := func(s *appspec.Spec) { s.Expose = []string{"80/tcp public", "81/tcp"} }
	expectPublic := func(ports int) {
		t.Helper()
		if s := h.service("a"); len(reach.PublicPorts(&s)) != ports {
			t.Fatalf("want %d public ports, got %q", ports, s.Expose)
		}
	}
	h.setServices("a: {image: app:1, ports: [80], volumes: [vv:/data]}", "b: {image: app:2, ports: [81], volumes: [vv:/data]}")
	h.expect("up -d --public a --public b", 0, "a created, b created")
	h.edit("a", withdraw)
	h.expect("up -d --public b", 0, "a updated, b updated")
	expectPublic(2)
	h.edit("a", withdraw)
	h.expect("up -d", 0, "a updated, b updated")
	expectPublic(1)
}

func TestDownKeepsVolumesWhoseLabelIsGone(t *testing.T) {
	h := &privateSite{composeHome: newComposeHome(t)}
	h.setServices(appService)
	h.expect("up -d", 0, "app created")
	h.edit("app", func(s *appspec.Spec) { delete(s.Labels, nodelabel.Volumes) })
	h.setServices("other: {image: app:2, ports: [80]}")
	h.expect("up -d --remove-orphans", 0, "other created, app stopped")
	h.expect("down --remove-orphans", 0, "app stopped, other deleted", "the volumes of an earlier release")
}

func TestAFurtherServiceGetsTheProtectionOfItsProject(t *testing.T) {
	h, host := &privateSite{composeHome: newComposeHome(t)}, stmt.KeyOf(testKey(9))
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Total: crdt.Resources{CPUs: 8, Memory: 1 << 36, Disk: 1 << 40}, Labels: map[string]string{
		nodelabel.Hosts: nodelabel.HostsNamed, nodelabel.Images: nodelabel.ImagesRun, nodelabel.Features: nodelabel.OwnFeatures,
	}}))
	h.setServices("web: {image: app:1}", "tool: {image: app:2, profiles: [more]}")
	h.expect("up -d --on "+host.String(), 0, "web created")
	h.expect("up -d --profile more", 0, "tool created, web unchanged")
	if got := h.service("tool").Operators; !slices.Equal(got, []stmt.Key{host}) {
		t.Errorf("tool has the hosts %v", got)
	}

	id := h.addInstance(appspec.Spec{
		Name: "vault-old", Grant: custody.NewGrant(1, true),
		Expose: []string{"80/tcp"},
		Env:    map[string]string{appinfo.ProjectVariable: "vault", appinfo.ServiceVariable: "old"},
	})
	h.change("web", func(c *client.Client, _ api.Instance) error {
		_, err := lifecycle.Delete(t.Context(), c, api.Instance{ID: id})
		return err
	})
	a, _, _ := h.app()
	must(t, os.RemoveAll(a.kitDir().Confidential())) // as on another machine
	h.expect("up -d -p vault", api.ExitUsage, "", "vault-old was confidential")
}
