package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/google/shlex"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

// Grafana and n8n declare no VOLUME, and store a database all the same.
func TestImageWithoutAVolumeHasOneReplicaWithCopies(t *testing.T) {
	h := newWritingHome(t)
	talk := h.shipWeb("app:1", api.ExitOK)
	h.wantShape("web", 1, appspec.ReplicateSync)
	disk := h.diskOf("web")
	h.writeData("web", "/srv/shop.db")
	talk += h.shipWeb("app:2", api.ExitOK)
	h.wantShape("web", 1, appspec.ReplicateSync)
	if h.diskOf("web") != disk {
		t.Error("the next tag has replaced the disk")
	}
	for _, word := range []string{"warning", "hint", "disk", "copies"} {
		if strings.Contains(talk, word) {
			t.Errorf("two ordinary ships say %q:\n%s", word, talk)
		}
	}
}

func TestEphemeralLastsUntilAReset(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1 --ephemeral", api.ExitOK)
	h.wantShape("web", 2, "")
	disk := h.diskOf("web")
	h.shipWeb("app:2", api.ExitOK, "keeps the flags of earlier ships: --ephemeral\n", "replaced by an empty one")
	h.wantShape("web", 2, "")
	if h.diskOf("web") == disk {
		t.Error("an ephemeral app has kept its disk under other files")
	}
	h.wantRefusal("ship app:1 --name shop-web --reset", "begins to store data", "add --replicas 1")
	h.shipWeb("app:1 --reset --replicas 1", api.ExitOK)
	h.wantShape("web", 1, appspec.ReplicateSync)
	if len(h.readRunConfig(h.service("web").Pack).Ephemeral) > 0 {
		t.Error("--reset has kept --ephemeral")
	}
}

func TestAnAppThatBeginsToStoreGetsCopies(t *testing.T) {
	for _, tt := range []struct {
		first, then string
		replicas    int
		copies      string
	}{
		{"--replicas 2", "--volume /data", 2, appspec.ReplicateSync},
		{"--ephemeral", "--volume /data --replicas 1", 1, appspec.ReplicateSync},
		{"--ephemeral --replicas 1", "--reset", 1, appspec.ReplicateSync},
		{"--ephemeral --replicas 3", "--reset --separate-data", 3, ""},
		{"--ephemeral", "--reset --replicas 2", 2, ""},
		{"--replicate off", "--volume /data", 1, appspec.ReplicateOff},
		{"--replicas 2", "--memory 1G", 2, ""},
	} {
		t.Run(tt.first+", then "+tt.then, func(t *testing.T) {
			h := newWritingHome(t)
			h.shipWeb("app:1 "+tt.first, api.ExitOK)
			h.shipWeb("app:1 "+tt.then, api.ExitOK)
			h.wantShape("web", tt.replicas, tt.copies)
		})
	}
}

func TestAQuotaWithoutRoomForCopiesRefusesNoShip(t *testing.T) {
	h := newWritingHome(t)
	h.addNode(testKey(2), "beta", nil)
	h.serveMembers(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := json.NewEncoder(w).Encode([]api.Member{{Key: stmt.KeyOf(h.owner), Quota: api.Quota{Disk: 7 << 30}}}); err != nil {
			t.Error(err)
		}
	}))
	h.shipWeb("app:1", api.ExitOK, "shop-web will have no standby")
	if talk := h.shipWeb("app:2", api.ExitOK); strings.Contains(talk, "quota") {
		t.Errorf("an ordinary update says:\n%s", talk)
	}
	h.shipWeb("app:2 --volume /data:1G", api.ExitOK)
	h.wantShape("web", 1, appspec.ReplicateSync)
}

func TestAShipLeavesAStoppedAppStopped(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	h.wantMessage("stop shop-web", api.ExitOK)
	for _, command := range []string{"ship app:2 --name shop-web", "update shop-web app:1", "update shop-web --memory 1G", "disk rollback shop-web", "rollback shop-web"} {
		before := h.service("web").Pack
		h.wantMessage(command+" --wait", api.ExitOK, "is stopped")
		if s := h.service("web"); s.Phase != appspec.PhaseStopped || s.Pack == before {
			t.Errorf("after form %s, the instance is %s with the pack %s, which was %s", command, s.Phase, s.Pack, before)
		}
	}
}

func TestOnlyALoweredDiskIsRefused(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	disk := h.diskOf("web")
	h.shipWeb("app:2 --disk 8G", api.ExitOK)
	h.daemon.disks[0].Bytes = 8 << 30
	for _, command := range []string{"disk rollback shop-web", "ship app:2 --name shop-web", "update shop-web --memory 1G", "update shop-web --disk 6G"} {
		h.wantMessage(command, api.ExitOK)
		if size := h.service("web").DiskBytes; size != 8<<30 || h.diskOf("web") != disk {
			t.Errorf("after form %s, the disk is %s with %d bytes, want %s with 8 GiB", command, h.diskOf("web"), size, disk)
		}
	}
	h.shipWeb("app:2", api.ExitOK, "already up to date")
	h.shipWeb("app:2 --disk 4G", api.ExitUsage, "has 8 GiB, and cannot shrink to 4 GiB")
	h.wantMessage("update shop-web --volume /data:1G", api.ExitOK)
	if size := h.service("web").DiskBytes; size != 9<<30 {
		t.Errorf("with a volume of 1 GiB, the spec has %d bytes", size)
	}
}

func TestEachHintOfAConflictWorks(t *testing.T) {
	for _, flag := range []string{"--keep-disk", "--ephemeral=", "--new-disk"} {
		t.Run(flag, func(t *testing.T) {
			h := newWritingHome(t)
			h.shipWeb("app:1", api.ExitOK)
			disk := h.diskOf("web")
			h.writeData("web", "/srv/shop.db", "/srv/my notes")
			talk := h.wantRefusal("ship app:3 --name shop-web", `has written to "/srv/my notes", "/srv/shop.db"`, flag)
			hint, _, _ := strings.Cut(talk[max(0, strings.Index(talk, flag)):], "\n")
			if code, _, talk := h.form(append([]string{"ship", "app:3", "--name", "shop-web"}, imagetest.Must(shlex.Split(hint))...)...); code != api.ExitOK {
				t.Fatalf("with %s: exit %d:\n%s", hint, code, talk)
			}
			if s := h.service("web"); (h.diskOf("web") == disk) == (flag == "--new-disk") || s.Fallback.AllowsConflicts != (flag == "--keep-disk") {
				t.Errorf("with %s, the spec is %+v", hint, s)
			}
			h.shipWeb("app:3", api.ExitOK, "already up to date")
		})
	}
}

func TestRollbackRefusesAConflictAndItsHintWorks(t *testing.T) {
	for command, hint := range map[string]string{
		"rollback shop-web":      "rollback shop-web --release 1 --keep-disk",
		"disk rollback shop-web": "disk rollback shop-web 1 --keep-disk",
	} {
		t.Run(command, func(t *testing.T) {
			h := newWritingHome(t)
			h.shipWeb("app:1", api.ExitOK)
			first, disk := h.service("web").Pack, h.diskOf("web")
			h.shipWeb("app:3", api.ExitOK)
			h.writeData("web", "/srv/shop.db")
			if talk := h.wantRefusal(command, `has written to "/srv/shop.db"`, "form "+hint); strings.Count(talk, "hint:") != 1 {
				t.Errorf("without a checkpoint, only one way leads on:\n%s", talk)
			}
			h.wantMessage(hint, api.ExitOK)
			if h.service("web").Pack != first || h.diskOf("web") != disk {
				t.Errorf("the spec is %+v", h.service("web"))
			}
		})
	}
}

func TestRollbackNeedsNoDiskThatNoNodeHas(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	first := h.service("web").Pack
	h.shipWeb("app:2 --new-disk", api.ExitOK)
	h.wantMessage("rollback shop-web", api.ExitOK, "starts with only the pack's files")
	if h.service("web").Pack != first {
		t.Errorf("the spec is %+v", h.service("web"))
	}
}

func TestAGuestIsAskedAboutTheVisibleFilesOfNewLayers(t *testing.T) {
	h := newWritingHome(t)
	files := func(content string, names ...string) (entries []imagetest.Entry) {
		for _, name := range names {
			entries = append(entries, imagetest.File(name, content))
		}
		return entries
	}
	system, settings := append(files("1", "etc/os", "srv/old"), imagetest.Program("app", "1")), files("1", "srv/settings")
	h.push("a", system, files("a", "srv/code"), settings)
	h.push("b", system, files("b", "srv/code", "srv/settings", "srv/removed", "cache/x", "data/x", "data2/x"), settings,
		append(files("", "srv/.wh.removed"), imagetest.Symlink("srv/link", "code")))
	h.shipWeb("app:a", api.ExitOK)
	h.guests.Store("shop-web", fakeGuest{claimed: codes.WrittenNothing, data: []string{"/srv/old", "/srv/settings"}})
	h.shipWeb("app:b --ephemeral=/cache --volume /data", api.ExitOK)
	asked, _ := h.compared.Load("")
	paths, _ := asked.([]string)
	if got, want := fmt.Sprint(slices.Sorted(slices.Values(paths))), "[/data2/x /srv/code /srv/link]"; got != want {
		t.Errorf("the guest was asked about %s, want %s", got, want)
	}
}

func TestNothingSplitsDataUnasked(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	commands := []string{"scale shop-web 2", "scale shop-web 2 --memory 1G", "update shop-web --replicas 2", "update shop-web app:2 --replicas 2", "ship app:1 --name shop-web --replicas 2"}
	for _, command := range commands {
		for _, g := range []fakeGuest{{claimed: codes.WrittenData}, {claimed: codes.WrittenNothing, data: []string{"/just-now"}}, {}} {
			h.guests.Store("shop-web", g)
			h.wantRefusal(command, "shop-web has data", "--separate-data")
		}
		for flag, written := range map[string]codes.Written{" --separate-data": codes.WrittenData, "": codes.WrittenAtStartUp} {
			h.guests.Store("shop-web", fakeGuest{claimed: written})
			h.wantMessage(command+flag, api.ExitOK)
			h.wantShape("web", 2, appspec.ReplicateSync)
			h.wantMessage("scale shop-web 3", api.ExitOK)
			h.wantMessage("scale shop-web 1", api.ExitOK)
		}
	}
	h.writeData("web")
	h.wantMessage("stop shop-web", api.ExitOK)
	h.wantRefusal("scale shop-web 2", "form update shop-web --ephemeral --replicas 2")
	h.shipWeb("app:1 --replicas 2 --new-disk", api.ExitOK)
	h.wantMessage("scale shop-web 1", api.ExitOK)
	h.wantMessage("update shop-web --ephemeral --replicas 2", api.ExitOK)
	h.wantShape("web", 2, appspec.ReplicateSync)
}

func TestNothingSplitsAVolumeUnasked(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1 --volume /data", api.ExitOK)
	h.guests.Store("shop-web", fakeGuest{claimed: codes.WrittenNothing})
	for _, command := range []string{"scale shop-web 2", "update shop-web --replicas 2", "ship app:2 --name shop-web --replicas 2"} {
		h.wantRefusal(command, "--separate-data")
	}
	h.wantMessage("scale shop-web 2 --separate-data", api.ExitOK)
	h.wantShape("web", 2, appspec.ReplicateSync)
}

func TestAPacksReplicasSplitNoData(t *testing.T) {
	h := newWritingHome(t)
	w := h.shelf()
	two, one := w.pack("one", "a", withReplicas(2)), w.pack("two", "b", withReplicas(1))
	w.close()
	for _, rollback := range []string{"disk rollback shop-web", "rollback shop-web"} {
		h.shipWeb(two+" --separate-data", api.ExitOK)
		h.shipWeb(one, api.ExitOK)
		h.writeData("web")
		h.wantRefusal("update shop-web "+two, "shop-web has data", "add --replicas 1")
		h.wantMessage(rollback, api.ExitOK)
		if s := h.service("web"); s.Pack != two || s.Replicas != 1 {
			t.Errorf("after form %s, the instance has %d replicas of %s", rollback, s.Replicas, s.Pack)
		}
	}
	h.change(h.service("web").ID, func(s *appspec.Spec) {
		s.Replicas, s.Partition, s.Voters = 3, appspec.PartitionFence, []stmt.Key{stmt.KeyOf(testKey(9))}
	})
	h.wantRefusal("update shop-web "+two, "shop-web has data")
}

func TestRollbacksKeepTheDiskAlsoWithALimitedKey(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	first, disk := h.service("web").Pack, h.diskOf("web")
	h.writeData("web", "/srv/shop.db")
	for _, isLimited := range []bool{false, true} {
		if isLimited {
			h.useLimitedKey("shop-web")
		}
		for _, rollback := range []string{"rollback shop-web", "disk rollback shop-web"} {
			h.shipWeb("app:2", api.ExitOK)
			talk := h.wantMessage(rollback, api.ExitOK)
			if h.service("web").Pack != first || h.diskOf("web") != disk || strings.Contains(talk, "set aside") || strings.Contains(talk, "empty") {
				t.Errorf("form %s leads to %+v, and says:\n%s", rollback, h.service("web"), talk)
			}
		}
	}
	h.wantRefusal("scale shop-web 2", "--separate-data")
	h.wantMessage("scale shop-web 2 --separate-data", api.ExitOK)
	h.shipWeb("app:3 --keep-disk", api.ExitOK)
	h.wantMessage("update shop-web --ephemeral=/cache", api.ExitOK)
}
