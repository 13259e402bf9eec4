package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// enterProject changes to a new folder called shop, whose compose file has these services and no name.
func enterProject(t *testing.T, services string) (dir string) {
	dir = filepath.Join(t.TempDir(), "shop")
	writeProjectFile(t, filepath.Join(dir, "compose.yaml"), "volumes: {vv: }\nservices: {"+services+"}")
	t.Chdir(dir)
	return dir
}

func TestAProjectLeavesItsNamesakeAlone(t *testing.T) {
	h := newComposeHome(t)
	first := enterProject(t, dbService)
	h.expect("up -d", 0, "db created")
	before := h.service("db")

	for _, services := range []string{"db: {image: app:2, volumes: [vv:/data]}", "cache: {image: app:2, volumes: [vv:/data]}"} {
		enterProject(t, services)
		for _, command := range []string{"up -d", "up -d --remove-orphans", "down -v", "down -v --remove-orphans"} {
			h.expect(command, api.ExitUsage, "", "the project shop came from the folder "+first, "nothing was changed", "-p shop-2")
		}
		if code, _, said := h.form("up", "--dry-run"); code != api.ExitUsage {
			t.Errorf("the dry run: exit %d: %s", code, said)
		}
	}
	if now := h.service("db"); now.Generation != before.Generation {
		t.Errorf("the first project has changed: %+v", now)
	}
	h.expect("up -d -p shop-2", 0, "2-cache created")
	t.Chdir(first)
	h.expect("up -d", 0, "db unchanged")
}

func TestAProjectFollowsItsOwnerToAnotherFolder(t *testing.T) {
	h := newComposeHome(t)
	first := enterProject(t, dbService+", old: {image: app:2}")
	h.expect("up -d", 0, "db created, old created")

	moved := filepath.Join(t.TempDir(), "shop")
	must(t, os.Rename(first, moved))
	t.Chdir(moved)
	h.expect("up -d", 0, "db unchanged, old unchanged")

	enterProject(t, "db: {image: app:2, volumes: [vv:/data]}")
	h.expect("up -d -p shop", 0, "db updated")
	h.expect("up -d", 0, "db unchanged", "service old is no longer in the file")
	t.Chdir(moved)
	h.expect("up -d", api.ExitUsage, "", "seems to have another one")
}
