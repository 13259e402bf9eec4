package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	storerun "github.com/formthefog/formation/store/run"
)

func (h *composeHome) setServicesWithVolumes(lines ...string) {
	writeProjectFile(h.t, "compose.yaml", "name: shop\nvolumes: {vv: , ww: , xx: }\nservices:\n  "+strings.Join(lines, "\n  "))
}

// findData returns the instance and the folder of its volume disk that a single service sees at a path, or "".
func (h *composeHome) findData(service, target string) string {
	s := h.service(service)
	cfg := h.readRunConfig(s.Pack)
	if at := slices.IndexFunc(cfg.Data.Views, func(v storerun.View) bool { return v.Path == target }); at >= 0 {
		return s.ID + ":" + cfg.Data.Views[at].OnDisk()
	}
	if slices.ContainsFunc(cfg.Volumes, func(v storerun.Volume) bool { return v.Path == target }) && !slices.Contains(cfg.Data.Hidden, target) {
		return s.ID + ":" + storerun.Place{Volume: target}.OnDisk()
	}
	return ""
}

func (h *composeHome) expectData(service, target, want string) {
	h.t.Helper()
	if got := h.findData(service, target); got != want || want == "" {
		h.t.Errorf("%s has %q at %s, want %q", service, got, target, want)
	}
}

// expectRefusal checks that form up and its dry run refuse for the same reason, and sign nothing.
func (h *composeHome) expectRefusal(flags string, reason ...string) {
	h.t.Helper()
	before := h.daemon.View().Instances()
	for _, mode := range []string{"--dry-run", "-d"} {
		code, _, talk := h.form(strings.Fields("up --timeout 1m " + mode + " " + flags)...)
		if code != api.ExitUsage || slices.ContainsFunc(reason, func(s string) bool { return strings.Count(talk, s) != 1 }) {
			h.t.Errorf("form up %s %s: exit %d; want 2, and %q once in:\n%s", mode, flags, code, reason, talk)
		}
	}
	for n, now := range h.daemon.View().Instances() {
		if n >= len(before) || now.Generation != before[n].Generation {
			h.t.Errorf("the refusal has changed %s", now.Name)
		}
	}
}

func TestDryRunHasTheRefusalsOfTheWholePlan(t *testing.T) {
	h := newComposeHome(t)
	const web = "web: {image: app:1, volumes: [vv:/texts], x-formation: {disk: 8G}}"
	writeProjectFile(t, "pw", "tulip-42-tulip")
	h.setServices(web)
	if code, out, talk := h.form("up", "--dry-run"); code != 0 || !strings.Contains(out, "shop-web") || h.service("web").ID != "" {
		t.Errorf("a first dry run: exit %d\n%s%s", code, out, talk)
	}
	h.expect("up -d", 0, "web created")
	h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 8 << 30, HasData: true}}
	h.expectRefusal("--site-password wbe=pw", `no service "wbe"`)
	h.expectRefusal("--confidential", "shop-web is ordinary")
	h.setServices(strings.Replace(web, "/texts", "/srv", 1))
	h.expectRefusal("", "may not find it at /srv")
	h.setServices("web: {image: app:1, x-formation: {disk: 8G}}", "other: {image: app:1, volumes: [vv:/texts]}")
	h.expectRefusal("", "cannot move to another instance")
	h.setServices(strings.Replace(web, "8G", "6G", 1))
	h.expectRefusal("", "cannot shrink")
	if _, out, _ := h.form("up", "--dry-run", "--json"); !strings.Contains(out, "cannot shrink") {
		t.Errorf("--json lacks the refusal: %s", out)
	}
	h.setServices(strings.Replace(web, "app:1", "app:3", 1))
	if code, _, talk := h.form("up", "--dry-run"); code != api.ExitNotFound {
		t.Errorf("a missing image: exit %d\n%s", code, talk)
	}
	h.setServices(web)
	t.Setenv("FORM_API", "unix://"+filepath.Join(h.dir, "none"))
	if code, _, talk := h.form("up", "--dry-run"); code != api.ExitUnreachable {
		t.Errorf("a swarm that does not answer: exit %d\n%s", code, talk)
	}
}

func TestDryRunChecksOnlyTheFilesOnAMachineWithoutASwarm(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService)
	project, err := deploy.Load(t.Context(), compose.Options{})
	must(t, err)
	_, silent := swarm.Route{Socket: filepath.Join(h.dir, "none"), NoNetwork: true}.Dial(t.Context(), swarm.Config{}, nil)
	a, _, _ := h.app()
	r := deploy.UpRequest{Project: project}
	must(t, a.checkWithoutSwarm(t.Context(), r, silent))
	r.SitePasswords = map[string]edit.Secret{"bd": {}}
	if err := a.checkWithoutSwarm(t.Context(), r, silent); client.ExitCode(err) != api.ExitUsage {
		t.Errorf("a password for a misspelt service: %v", err)
	}
}

func TestUpGivesANewNameANewVolume(t *testing.T) {
	h := newComposeHome(t)
	up := func(mounts, answer string, talk ...string) {
		t.Helper()
		h.setServicesWithVolumes("db: {image: app:1, volumes: [" + mounts + "]}")
		h.expect("up -d", 0, answer, talk...)
	}
	up("vv:/data", "db created")
	first := h.findData("db", "/data")
	h.setServicesWithVolumes("db: {image: app:1, volumes: [ww:/data]}")
	if code, _, talk := h.form("up", "--dry-run"); code != 0 || !strings.Contains(talk, "the data of vv stays") {
		t.Errorf("the dry run: exit %d\n%s", code, talk)
	}
	up("ww:/data", "db updated", "the data of vv stays")
	second := h.findData("db", "/data")
	if second == first {
		t.Errorf("ww has the folder of vv, %s", first)
	}
	up("ww:/data", "db unchanged")
	up("vv:/data", "db updated", "the data of ww stays")
	h.expectData("db", "/data", first)

	up("vv:/data, xx:/new", "db updated")
	abandoned := h.findData("db", "/new")
	if code, _, talk := h.form("rollback", "shop-db"); code != 0 {
		t.Fatal(talk)
	}
	up("vv:/data, ./local:/new", "db updated")
	if h.findData("db", "/new") == abandoned {
		t.Errorf("./local has the folder of xx, %s", abandoned)
	}
	up("ww:/data, xx:/new", "db updated")
	h.expectData("db", "/data", second)
	h.expectData("db", "/new", abandoned)
}

func TestUpRefusesAnImageThatMovesItsVolume(t *testing.T) {
	const old = "/var/lib/db/data"
	for _, c := range []struct{ name, before, tag, reason, after, dataAt string }{
		{"keep a named volume", "vv:" + old, "18", "add /var/lib/db to volumes", "vv:" + old + ", /var/lib/db", old},
		{"follow the image", "vv:" + old, "18", "write vv:/var/lib/db instead", "vv:/var/lib/db", "/var/lib/db"},
		{"follow it to another folder", "vv:" + old, "19", "write vv:/srv/db instead", "vv:/srv/db", "/srv/db"},
		{"keep an anonymous volume", "", "18", "add " + old + " and /var/lib/db to volumes", old + ", /var/lib/db", old},
		{"give it up", "", "18", "add only /var/lib/db", "/var/lib/db", ""},
		{"the image has none", "", "20", "add " + old + " to volumes", old, old},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newComposeHome(t)
			pushDatabases(t)
			set := func(tag, mounts string) { h.setServices("db: {image: acme/db:" + tag + ", volumes: [" + mounts + "]}") }
			set("17", c.before)
			h.expect("up -d", 0, "db created")
			data := h.findData("db", old)
			set(c.tag, c.before)
			h.expectRefusal("", c.reason, "nothing was changed")
			set(c.tag, c.after)
			if code, _, talk := h.form("up", "--dry-run"); code != 0 || strings.Contains(talk, "no longer a volume") != (c.dataAt == "") {
				t.Errorf("only data that is given up needs a warning; exit %d\n%s", code, talk)
			}
			h.expect("up -d", 0, "db updated")
			h.expect("up -d", 0, "db unchanged")
			if c.dataAt != "" {
				h.expectData("db", c.dataAt, data)
			}
		})
	}
}

func TestUpRefusesAMovedVolumeInASharedVM(t *testing.T) {
	h := newComposeHome(t)
	pushDatabases(t)
	const sidecar = "proxy: {image: acme/db:20, network_mode: 'service:db'}"
	h.setServices("db: {image: acme/db:17}", sidecar)
	h.expect("up -d", 0, "db created, proxy created")
	h.setServices("db: {image: acme/db:18}", sidecar)
	h.expectRefusal("", "no longer has a volume at /var/lib/db/data")
}

func TestDockerfileOfAServiceMayMoveOnlyUnmountedVolumes(t *testing.T) {
	skipUnlessCanCommit(t)
	h := newComposeHome(t)
	build := func(volumes string) { writeProjectFile(t, "db/Dockerfile", "FROM app:1\nVOLUME "+volumes+"\n") }
	h.setServices("db: {build: db, volumes: [vv:/var/lib/db/data]}")
	build("/var/lib/db/data /a")
	h.expect("up -d", 0, "db created")
	build("/var/lib/db/data /b")
	h.expect("up -d", 0, "db updated", "/a is no longer a volume")
	build("/var/lib/db /b")
	h.expectRefusal("", "has moved its volume from /var/lib/db/data to /var/lib/db")
}
