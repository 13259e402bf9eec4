package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

func TestDownStopsTheServicesThatHaveWrittenFiles(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("db: {image: app:1}", "keys: {image: app:1}", "redis: {image: app:1}", "web: {image: app:1}")
	h.expect("up -d", 0, "db created, keys created, redis created, web created")
	h.writeData("db")
	h.guests.Store("shop-keys", fakeGuest{claimed: codes.WrittenAtStartUp})
	h.guests.Store("shop-redis", fakeGuest{claimed: codes.WrittenNothing, atStop: codes.WrittenData})
	disks := func() string { return h.diskOf("db") + h.diskOf("keys") + h.diskOf("redis") }
	before := disks()
	h.expect("down", 0, "db stopped, keys stopped, redis stopped, web deleted", "shop-redis keeps its data; to delete it: form rm shop-redis")
	h.expect("down", 0, "db stopped, keys stopped, redis stopped")
	h.expect("up -d", 0, "db started, keys started, redis started, web created")
	if disks() != before || h.service("db").Phase != appspec.PhaseRunning {
		t.Errorf("after form up: %+v", h.daemon.View().Instances())
	}
	h.expect("down -v", 0, "db deleted, keys deleted, redis deleted, web deleted", "nodes keep the data of shop-db for seven days: form restore --deleted "+h.service("db").ID)
}

func TestDownDeletesNothingOnADeadNode(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("web: {image: app:1}")
	h.expect("up -d", 0, "web created")
	web := h.service("web")
	last := crdt.Claim{Instance: web.ID, Owner: web.Owner, Generation: 1, Phase: crdt.ClaimRunning, Ready: true, Pack: web.Pack, Written: codes.WrittenNothing}
	h.addDeadNode()
	h.submit(imagetest.Must(crdt.NewRegisters(testKey(2), testNet, 1).Claims(crdt.NewState(testNet, stmt.Key{}, crdt.NewModel()), []crdt.Claim{last}))[0].Statement().Raw)
	h.daemon.claims = nil
	h.expect("down", 0, "web stopped")
}

func TestAnOrphanWithFilesIsOnlyStopped(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("keys: {image: app:2}", "redis: {image: app:3}", "web: {image: app:1}")
	h.expect("up -d", 0, "keys created, redis created, web created")
	h.guests.Store("shop-keys", fakeGuest{claimed: codes.WrittenAtStartUp})
	h.guests.Store("shop-redis", fakeGuest{claimed: codes.WrittenNothing, atStop: codes.WrittenData})
	h.setServices("keys: {image: app:2}", "web: {image: app:1}")
	h.expect("up -d --remove-orphans", 0, "keys unchanged, web unchanged, redis stopped")

	h.useLimitedKey("shop-keys", "shop-redis", "shop-web") // it may stop them, but delete none
	h.setServices("web: {image: app:1}")
	h.expect("up -d --remove-orphans", 0, "web unchanged, keys stopped")
}

func TestAServiceGetsCopiesUnlessItStoresNothing(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("a: {image: app:1}", "b: {image: app:1, x-formation: {ephemeral: true}}", "c: {image: app:1, x-formation: {ephemeral: [/srv/, /cache]}}", "d: {image: app:1, scale: 2}")
	h.expect("up -d", 0, "a created, b created, c created, d created")
	h.wantShape("a", 1, appspec.ReplicateSync)
	h.wantShape("b", 1, "")
	h.wantShape("c", 1, appspec.ReplicateSync)
	h.wantShape("d", 2, "")
	if got := fmt.Sprint(h.readRunConfig(h.service("c").Pack).Ephemeral); got != "[/cache /srv]" {
		t.Errorf("c gives up %s", got)
	}

	b, c := h.diskOf("b"), h.diskOf("c")
	h.writeData("c", "/srv/shop.db")
	h.setServices("a: {image: app:1}", "b: {image: app:3, x-formation: {ephemeral: true}}", "c: {image: app:3, x-formation: {ephemeral: /srv}}", "d: {image: app:1, scale: 2}")
	h.expect("up -d", 0, "a unchanged, b updated, c updated, d unchanged")
	if h.diskOf("b") == b || h.diskOf("c") != c {
		t.Errorf("want a new disk only for b: %+v", h.daemon.View().Instances())
	}

	h.setServices("b: {image: app:3, x-formation: {ephemeral: false}}", "d: {image: app:1, scale: 2, volumes: [/uploads]}")
	h.expect("up -d", 0, "b updated, d updated")
	h.wantShape("b", 1, appspec.ReplicateSync)
	h.wantShape("d", 2, appspec.ReplicateSync)

	for _, value := range []string{"cache", "3", "['/tmp/*']", "{a: b}"} {
		h.setServices("b: {image: app:3, x-formation: {ephemeral: " + value + "}}")
		h.expectRefusal("", "x-formation.ephemeral")
	}
}

func TestUpRefusesAConflictOrASplitBeforeItChangesAnyService(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("api: {image: app:1}", "web: {image: app:1}")
	h.expect("up -d", 0, "api created, web created")
	h.writeData("web", "/srv/shop.db")
	disk := h.diskOf("web")
	for _, tt := range []struct{ web, flag, says string }{
		{"web: {image: app:3}", "--keep-disk", `list "/srv/shop.db" below ephemeral in x-formation`},
		{"web: {image: app:3, scale: 2}", "--separate-data", "set ephemeral: true below its x-formation"},
	} {
		h.setServices("api: {image: app:1, command: ["+tt.flag+"]}", tt.web)
		h.wantRefusal("up --dry-run", tt.flag, tt.says)
		h.wantRefusal("up -d", tt.flag, tt.says)
		h.expect("up -d "+tt.flag, 0, "api updated, web updated")
	}
	if h.diskOf("web") != disk {
		t.Error("web has another disk")
	}
}

func TestEachServiceOfASharedVMHasItsOwnConflicts(t *testing.T) {
	h := newWritingHome(t)
	set := func(side, web string) {
		h.setServices("side: {image: "+side+", volumes: [vv:/in]}", "web: {image: "+web+", volumes: [vv:/data]}")
	}
	set("app:1", "app:1")
	h.expect("up -d", 0, "side created, web created")
	h.guests.Store(h.daemon.View().Instances()[0].Name, fakeGuest{claimed: codes.WrittenData, service: "web", data: []string{"/srv/shop.db"}})
	set("app:3", "app:2")
	h.expect("up -d", 0, "side updated, web updated")
	set("app:3", "app:3") // the VM has those layers already
	h.wantRefusal("up -d", `shop-web: the app has written to "/srv/shop.db"`)
}

func TestAServiceLeavesNoDataBehindWhenItBeginsToShareAVM(t *testing.T) {
	h := newWritingHome(t)
	const web = "web: {image: app:1, volumes: [vv:/data]}"
	h.setServices(web, "worker: {image: app:2}")
	h.expect("up -d", 0, "web created, worker created")
	h.writeData("worker")
	h.setServices(web, "worker: {image: app:2, volumes: [vv:/in]}")
	h.wantRefusal("up -d", "shop-worker has data outside its volumes", "set ephemeral: true below x-formation of worker")
	h.setServices(web, "worker: {image: app:2, volumes: [vv:/in], x-formation: {ephemeral: true}}")
	h.expect("up -d", 0, "web updated, worker updated")
	if all := h.daemon.View().Instances(); len(all) != 1 || h.readRunConfig(all[0].Pack).IsEphemeral() {
		t.Errorf("want one instance, which keeps the files of web: %+v", all)
	}
}

func TestRenamedServiceKeepsTheFilesOnItsDisk(t *testing.T) {
	for _, written := range []codes.Written{codes.WrittenData, codes.WrittenAtStartUp} {
		t.Run(string(written), func(t *testing.T) {
			h := newWritingHome(t)
			const settings = ": {image: app:1, ports: [80], x-formation: {domain: shop.test}}"
			h.setServices("web" + settings)
			h.expect("up -d", 0, "web created")
			h.guests.Store("shop-web", fakeGuest{claimed: written})
			id, disk := h.service("web").ID, h.diskOf("web")
			h.guests.Store("shop-site", fakeGuest{claimed: written})
			for _, name := range []string{"site", "web"} { // the second rename undoes the first
				h.setServices(name + settings)
				h.expect("up -d --remove-orphans", 0, name+" updated", "becomes shop-"+name)
				if s := h.service(name); s.ID != id || h.diskOf(name) != disk || len(s.Domains) != 1 {
					t.Errorf("the instances are %+v", h.daemon.View().Instances())
				}
			}
		})
	}
}

func TestRmTellsOfKeptFilesOnlyIfThereAreAny(t *testing.T) {
	h := newWritingHome(t)
	h.setServices("db: {image: app:1}", "web: {image: app:1}")
	h.expect("up -d", 0, "db created, web created")
	h.writeData("db")
	if talk := h.wantMessage("rm -y shop-db shop-web", api.ExitOK, "form restore --deleted shop-db"); strings.Contains(talk, "--deleted shop-web") {
		t.Errorf("form rm says:\n%s", talk)
	}
}
