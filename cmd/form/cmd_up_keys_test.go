package main

import (
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
)

// readRunID returns the order that the instance of a service has for a tool.
func (h *composeHome) readRunID(service, tool string) (id string) {
	a, _, _ := h.app()
	must(h.t, a.withStore(h.t.Context(), func(s *store.Store) error {
		cfg := imagetest.Must(s.Pack(h.t.Context(), cid.MustParse(h.service(service).Pack))).Run
		if member := cfg.FindService(tool); member != nil {
			cfg = member.Run
		}
		id = cfg.RunOnce
		return nil
	}))
	return id
}

// A guest runs each order once; see TestARunThatHasEndedIsNotRepeated.
func TestOnlyACommandThatNamesAToolOrdersARun(t *testing.T) {
	const restore = "restore: {image: app:1, profiles: [restore], restart: 'no', volumes: [vv:/pages]}"
	ended := func(code codes.Code) (c crdt.Claim) {
		c.Phase, c.Ready = crdt.ClaimRunning, true
		c.SetReason(codes.Why{Code: code}, "restore has completed")
		return c
	}
	t.Run("in a shared VM", func(t *testing.T) {
		h := newComposeHome(t)
		h.setServices("web: {image: app:1, volumes: [vv:/pages]}", restore)
		h.expect("up -d --profile restore", 0, "restore created, web created")
		first := h.readRunID("web", "restore")
		h.expect("up -d --profile restore", 0, "restore unchanged, web unchanged") // it still runs
		h.states.Store("shop-web", ended(codes.Ready))
		h.setServices("web: {image: app:2, volumes: [vv:/pages]}", restore)
		h.expect("up -d", 0, "restore updated, web updated")
		if now := h.readRunID("web", "restore"); first == "" || now != first {
			t.Errorf("an ordinary update has changed the order from %q to %q", first, now)
		}
		h.expect("up -d --profile restore", 0, "restore updated, web updated")
		if h.readRunID("web", "restore") == first {
			t.Error("the profile has not ordered another run")
		}
		h.setServices("web: {image: app:2, volumes: [vv:/pages]}", "restore: {image: app:1, profiles: [restore]}")
		h.expect("up -d", 0, "restore skipped, web updated", "would run again there", "form up -d restore")
	})
	t.Run("alone", func(t *testing.T) {
		h := newComposeHome(t)
		h.setServices("web: {image: app:1}", restore)
		h.expect("up -d restore", 0, "restore created")
		first := h.readRunID("restore", "restore")
		h.states.Store("shop-restore", ended(codes.Completed))
		h.expect("up -d", 0, "web created")
		h.expect("up -d restore", 0, "restore updated")
		if now := h.readRunID("restore", "restore"); first == "" || now == first {
			t.Errorf("the orders are %q and %q", first, now)
		}
	})
}

func TestDownStopsAServiceBeforeItsDependencies(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService, "api: {image: app:1, depends_on: [db]}", "web: {image: app:1, depends_on: {api: {condition: service_started, required: false}}}")
	h.expect("up -d", 0, "api created, db created, web created")
	var mu sync.Mutex
	var ended []string
	h.daemon.status = func(_ *crdt.View, s appspec.Spec) (string, string) { // a VM ends once form has seen it stopping
		mu.Lock()
		defer mu.Unlock()
		name := strings.TrimPrefix(s.Name, "shop-")
		if s.Phase != appspec.PhaseStopped || slices.Contains(ended, name) {
			return api.StatusSuccess, ""
		}
		if needed := map[string]string{"web": "api", "api": "db"}[name]; needed != "" && h.service(needed).Phase != appspec.PhaseRunning {
			t.Errorf("%s is still stopping, and %s does not run", name, needed)
		}
		ended = append(ended, name)
		return api.StatusPending, "stopping"
	}
	h.expect("down -p shop", 0, "api deleted, db stopped, web deleted")
	mu.Lock()
	defer mu.Unlock()
	if got := strings.Join(ended, " "); got != "web api db" {
		t.Errorf("the services have ended in the order %q", got)
	}
}

func TestDownStopsNothingIfTheKeyMayNotFinish(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService, "web: {image: app:1, depends_on: [db]}")
	h.expect("up -d", 0, "db created, web created")
	file := filepath.Join(h.dir, "ci.key")
	must(t, keystore.Save(file, testKey(7), nil))
	if code, _, talk := h.form("key", "device", "add", stmt.KeyOf(testKey(7)).String(), "--may", "all"); code != 0 {
		t.Fatal(talk)
	}
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())
	if code, _, talk := h.form("down"); code != api.ExitNotAllowed || h.service("web").Phase != appspec.PhaseRunning {
		t.Errorf("exit %d, and web is %s:\n%s", code, h.service("web").Phase, talk)
	}
}

func TestALiteralDomainBelongsToTheProjectOfItsFile(t *testing.T) {
	h := newComposeHome(t)
	expectDomains := func(instance, want string) {
		t.Helper()
		var got []string
		for _, s := range h.daemon.View().Instances() {
			for _, r := range domain.Rules(s.Domains) {
				if s.Name == instance {
					got = append(got, r.Address())
				}
			}
		}
		slices.Sort(got)
		if strings.Join(got, " ") != want {
			t.Errorf("%s has the domains %q, want %q", instance, got, want)
		}
	}
	const services = "services: {web: {image: app:1, ports: [80], x-formation: {domain: [%s]}}}\n"
	write := func(name, domains string) {
		writeProjectFile(t, "compose.yaml", name+strings.Replace(services, "%s", domains, 1))
	}
	writeProjectFile(t, "shop/.keep", "")
	t.Chdir("shop")

	write("", "old.test")
	h.expect("up -d -p stage", 0, "stage-web created")
	write("name: shop\n", "old.test, shop.test, '${HOST}'")
	t.Setenv("HOST", "stage.test")
	h.expect("up -d -p stage", 0, "stage-web updated", "shop.test belongs to the project shop")
	expectDomains("stage-web", "old.test stage.test")

	t.Setenv("HOST", "www.test")
	h.expect("up -d", 0, "web created")
	expectDomains("shop-web", "shop.test www.test")

	t.Setenv("HOST", "stage.test")
	if code, _, talk := h.form("up", "-d", "-p", "stage", "--timeout", "1m"); code != 0 || strings.Contains(talk, "--move") {
		t.Errorf("staging beside production: exit %d\n%s", code, talk)
	}
	h.expect("down", 0, "web deleted")
	h.expect("down -p stage", 0, "stage-web deleted")
	h.expect("up -d -p stage", 0, "stage-web created")
	expectDomains("stage-web", "old.test stage.test")
}
