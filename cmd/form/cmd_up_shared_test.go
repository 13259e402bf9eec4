package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
	storerun "github.com/formthefog/formation/store/run"
)

func TestUpLetsServicesJoinAndLeaveAVM(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "s", "one")
	const web, worker = "web: {image: app:1, volumes: [vv:/data]}", "a: {image: app:2, volumes: [vv:/in], secrets: [s]}"
	h.setServices(web, "a: {image: app:2}")
	h.expect("up -d", 0, "a created, web created")
	alone := h.service("web")

	h.setServices(web, worker, "proxy: {image: app:1, depends_on: [a]}")
	h.expect("up -d", 0, "a updated, proxy created, web updated", "run in one VM")
	shared := h.service("web")
	if shared.ID != alone.ID || h.service("a").ID != "" || shared.Labels[nodelabel.Services] == "" || h.service("proxy").Labels[nodelabel.Services] == "" {
		t.Errorf("want a in the instance of web, and both web and proxy on new nodes; the instances are %+v", h.daemon.View().Instances())
	}
	if len(secretReaders(t, h.secret(shared.ID, storerun.ServiceSecret("a", "s")), "one", 1)) != 1 {
		t.Error("the secret of a is missing")
	}
	h.expect("up -d a", 0, "a unchanged, web unchanged")
	h.expect("status shop-a", 0, "SUCCESS")
	if _, out, _ := h.form("ls"); !strings.Contains(out, "shop-a ") || !strings.Contains(out, "shop-web ") {
		t.Errorf("form ls:\n%s", out)
	}
	h.daemon.log = "a | one\nweb | two\nearlier\na | three\n"
	h.expect("logs shop-a", 0, "one, three")
	h.expect("logs shop-web --tail 2", 0, "two, earlier")
	h.expect("rm --yes shop-web", 2, "", "form rm shop-a shop-web")
	h.expect("commit shop-a", 2, "", "shares its VM")

	h.expect("manage stop shop-a", 0, "a stopping")
	if s := h.service("web"); s.Phase != appspec.PhaseRunning || s.Env[guestwire.StoppedVariable] != "a" {
		t.Errorf("after a has stopped: %+v", s)
	}
	h.expect("manage stop shop-web", 0, "web stopping")
	if s := h.service("web"); s.Phase != appspec.PhaseStopped {
		t.Errorf("after both have stopped: %+v", s)
	}

	h.setServices(worker)
	h.expect("up -d --remove-orphans", 0, "a started, proxy deleted", "web is no longer in the file")
	if h.service("web").ID != alone.ID || h.service("a").ID != "" {
		t.Errorf("a has left its data: %+v", h.daemon.View().Instances())
	}
	h.expect("down", 0, "a stopped", "form rm shop-a")
}

func TestUpRefusesWhatOneVMCannotDo(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("a: {image: app:1, volumes: [vv:/data]}", "b: {image: app:1, volumes: [/cache]}")
	h.expect("up -d", 0, "a created, b created")
	before := h.service("a")
	h.setServices("a: {image: app:1, volumes: [vv:/data]}", "b: {image: app:1, volumes: [/cache, vv:/data]}")
	h.expect("up -d", 2, "", "both have data", "shop-b:/cache", "form rm shop-b")
	if h.service("a").Generation != before.Generation {
		t.Error("the refused project has changed")
	}
	if code, _, said := h.form("rm", "--yes", "shop-b"); code != 0 {
		t.Fatal(said)
	}
	h.expect("up -d", 0, "a updated, b created")

	h.setServices("a: {image: app:1, volumes: [vv:/data], ports: ['81:80']}", "b: {image: app:1, volumes: [vv:/data], ports: ['82:80']}")
	if code, _, said := h.form("up", "--dry-run", "--public", "a", "--public", "b"); code != 2 || !strings.Contains(said, "both make port 80 public") {
		t.Errorf("exit %d: %s", code, said)
	}
}
