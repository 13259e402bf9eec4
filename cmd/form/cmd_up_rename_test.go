package main

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
)

func TestRenamedServiceKeepsItsInstance(t *testing.T) {
	h := &privateSite{composeHome: newComposeHome(t)}
	const service = "%s: {image: app:1, ports: [3000], volumes: [vv:/data], environment: {KEY: '${KEY:?}'}}"
	writeProjectFile(t, ".env", "KEY=stored")
	h.setServices(fmt.Sprintf(service, "planner"))
	h.expect("up -d --public planner", 0, "planner created")
	h.daemon.disks = []api.Disk{{Name: "x", State: api.DiskInUse, Bytes: 5 << 30, HasData: true}}
	h.change("planner", func(c *client.Client, i api.Instance) error {
		_, err := secrets.Set(t.Context(), c, i, "TOKEN", []byte(hunter), nil)
		return err
	})
	before, data := h.service("planner"), h.findData("planner", "/data")

	writeProjectFile(t, ".env", "")
	h.setServices(fmt.Sprintf(service, "organizer"))
	if code, _, talk := h.form("up", "--dry-run"); code != 0 || h.service("planner").Generation != before.Generation {
		t.Errorf("the dry run: exit %d\n%s", code, talk)
	}
	h.expect("up -d --remove-orphans", 0, "organizer updated", "shop-planner becomes shop-organizer", "KEY")
	h.expectData("organizer", "/data", data)
	after := h.service("organizer")
	if h.service("planner").ID != "" || appspec.Incarnation(&after, after.Pack) != appspec.Incarnation(&before, before.Pack) ||
		!reach.IsPublic(&after, "tcp", 3000) || h.valueOf("organizer", "TOKEN") != hunter {
		t.Errorf("before: %+v\nafter: %+v", before, after)
	}
	h.expect("up -d", 0, "organizer unchanged")

	if code, _, talk := h.form("rollback", "shop-organizer"); code != 0 {
		t.Fatal(talk)
	}
	h.expect("up -d", 0, "organizer updated")
	h.expect("down", 0, "organizer stopped")
	h.setServices(fmt.Sprintf(service, "planner"), "worker: {image: app:2, volumes: [vv:/in]}")
	h.expect("up -d", 0, "planner started, worker created")
	if all := h.daemon.View().Instances(); len(all) != 1 || all[0].ID != before.ID {
		t.Errorf("the instances are %+v", all)
	}
}

func TestRenamedServiceKeepsTheVolumeOfItsImage(t *testing.T) {
	h := newComposeHome(t)
	pushDatabases(t)
	h.setServices("db: {image: acme/db:17}")
	h.expect("up -d", 0, "db created")
	data := h.findData("db", "/var/lib/db/data")
	h.setServices("rows: {image: acme/db:17}")
	h.expect("up -d", 0, "rows updated")
	h.expectData("rows", "/var/lib/db/data", data)
}

func TestAVolumeAtAnotherPathMakesNoRename(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService)
	h.expect("up -d", 0, "db created")
	h.setServices("dump: {image: app:2, volumes: [vv:/from]}")
	h.expectRefusal("", "is at /data in shop-db")
	h.setServicesWithVolumes("next: {image: app:1, volumes: [ww:/data]}")
	h.expect("up -d", 0, "next updated", "shop-db becomes shop-next")
}

func TestServiceThatIsRenamedWithItsVolumeKeepsItsDisk(t *testing.T) {
	h := newWritingHome(t)
	h.setServices(dbService)
	h.expect("up -d", 0, "db created")
	h.writeData("db", "/srv/uploads")
	id, disk, data := h.service("db").ID, h.diskOf("db"), h.findData("db", "/data")
	h.setServicesWithVolumes("rows: {image: app:1, volumes: [ww:/data]}")
	h.expect("up -d", 0, "rows updated", "shop-db becomes shop-rows", "the data of vv stays")
	if h.service("rows").ID != id || h.diskOf("rows") != disk || h.findData("rows", "/data") == data {
		t.Errorf("the renamed service is %+v, with its volume at %s", h.service("rows"), h.findData("rows", "/data"))
	}
	h.setServices("rows: {image: app:1, volumes: [vv:/data]}")
	h.expect("up -d", 0, "rows updated")
	h.expectData("rows", "/data", data)
}

func TestUndoneRenameStaysInItsProject(t *testing.T) {
	h := newComposeHome(t)
	var undone atomic.Bool
	claims := h.daemon.claims
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		list := claims(s)
		if previous, ok := s.Previous(); ok && undone.Load() {
			list[0].Pack, list[0].SpecGeneration = previous.Pack, previous.Generation
			list[0].Release = crdt.ReleaseState{Trial: s.Fallback.From, Undone: "it exits"}
		}
		return list
	}
	h.setServices(dbService)
	h.expect("up -d", 0, "db created")
	data := h.findData("db", "/data")
	h.setServices(strings.NewReplacer("db:", "rows:", "app:1", "app:2").Replace(dbService))
	h.expect("up -d", 0, "rows updated")
	undone.Store(true)
	if code, _, talk := h.form("rollback", "shop-rows"); code != 0 {
		t.Fatal(talk)
	}
	undone.Store(false)
	h.setServices(dbService)
	h.expect("up -d", 0, "db updated")
	h.expectData("db", "/data", data)
}
