package base

import (
	"crypto/ed25519"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// hostFile returns a file in a folder that stands for the host's /dev/shm.
func hostFile(t *testing.T) string {
	t.Helper()
	if exec.Command("unshare", "--mount", "true").Run() != nil {
		t.Skip("needs the right to mount")
	}
	file := filepath.Join(t.TempDir(), "shared-memory")
	must(t, os.WriteFile(file, []byte("precious"), 0o600))
	return file
}

func TestAKilledBootstrapLeavesNoMountOnTheHost(t *testing.T) {
	file, bin, tree := hostFile(t), t.TempDir(), t.TempDir()
	script := "#!/bin/sh\nmount --bind " + filepath.Dir(file) + " " + tree + " && echo 'E: mounted' >&2 && kill -KILL $$\n"
	must(t, os.WriteFile(filepath.Join(bin, "mmdebstrap"), []byte(script), 0o755))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	_, _, err := Build(t.Context(), Options{WorkDir: t.TempDir(), Store: &fakeStore{}, Key: key, Epoch: epoch})
	if err == nil || !strings.Contains(err.Error(), "E: mounted") {
		t.Errorf("Build() = %v, want the failure of an mmdebstrap that has mounted", err)
	}
	if unix.Unmount(tree, unix.MNT_DETACH) == nil {
		t.Error("the mount is on the host")
	}
}

// A host that refuses a mount namespace leaves such mounts.
func TestCleaningUpKeepsTheFilesThatAKilledBuildHadMounted(t *testing.T) {
	file, parent := hostFile(t), t.TempDir()
	killed := filepath.Join(parent, workPrefix+"1")
	shm := filepath.Join(killed, "tree", "dev", "shm")
	must(t, os.MkdirAll(shm, 0o755))
	for range 2 {
		must(t, unix.Mount(filepath.Dir(file), shm, "", unix.MS_BIND, ""))
	}
	t.Cleanup(func() { must(t, detachMounts(parent)) })

	if err := removeStaleWorkDirs(parent); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Errorf("the host's file is lost: %v", err)
	}
	if _, err := os.Stat(killed); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the folder of the killed build remains: %v", err)
	}
}
