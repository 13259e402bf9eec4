package guest

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/store/run"
)

// volumesAt returns volumes in temporary folders instead of on a disk.
func volumesAt(t *testing.T) volumes {
	t.Helper()
	return volumes{home: t.TempDir(), root: t.TempDir(), log: slog.New(slog.DiscardHandler)}
}

func putFile(t *testing.T, text string, path ...string) {
	t.Helper()
	file := filepath.Join(path...)
	check(t, os.MkdirAll(filepath.Dir(file), 0o755))
	check(t, os.WriteFile(file, []byte(text), 0o640))
}

func hasText(t *testing.T, want string, path ...string) {
	t.Helper()
	if got, err := os.ReadFile(filepath.Join(path...)); err != nil || string(got) != want {
		t.Errorf("%s has %q, want %q: %v", filepath.Join(path...), got, want, err)
	}
}

// A new volume is filled from the pack, once. Volumes whose names share a prefix stay separate.
func TestVolumesBeginWithThePacksFiles(t *testing.T) {
	v := volumesAt(t)
	data, next, none := run.Volume{Path: "/data"}, run.Volume{Path: "/data.new"}, run.Volume{Path: "/none"}
	putFile(t, "new", v.root, "data.new/x")
	if _, err := v.ensureFolder(next, run.Data{}); err != nil {
		t.Fatal(err)
	}
	putFile(t, "mine", v.home, next.Folder(), "x")
	putFile(t, "one", v.root, "data/sub/x")
	for range 2 {
		for _, one := range []run.Volume{data, next, none} {
			if folder, err := v.ensureFolder(one, run.Data{}); err != nil || folder != filepath.Join(v.home, one.Folder()) {
				t.Fatalf("%s: %q, %v", one.Path, folder, err)
			}
		}
		hasText(t, "one", v.home, data.Folder(), "sub/x")
		hasText(t, "mine", v.home, next.Folder(), "x")
		putFile(t, "two", v.root, "data/sub/x") // the next release
	}
	if _, err := v.ensureFolder(run.Volume{Path: "/data/sub/x"}, run.Data{}); err == nil {
		t.Error("a regular file was accepted as a volume")
	}
	// A VM that stopped while it filled a volume starts that volume over.
	half := run.Volume{Path: "/half"}
	putFile(t, "half", v.home, fillingPrefix+half.Folder(), "y")
	putFile(t, "whole", v.root, "half/x")
	if _, err := v.ensureFolder(half, run.Data{}); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(v.home, half.Folder(), "y")); err == nil {
		t.Error("the volume contains a leftover file from an interrupted start")
	}
}

// An empty volume goes to the application's user exactly once, even if the VM stopped in between.
func TestEmptyVolumesBelongToTheAppUser(t *testing.T) {
	skipUnlessRoot(t)
	v := volumesAt(t)
	one := run.Volume{Path: "/srv/up"}
	if _, err := v.ensureFolder(one, run.Data{}); err != nil {
		t.Fatal(err)
	}
	owner := func() int {
		info, err := os.Stat(filepath.Join(v.home, one.Folder()))
		check(t, err)
		return int(info.Sys().(*syscall.Stat_t).Uid)
	}
	for _, uid := range []int{1234, 5678} {
		check(t, v.chownNew([]run.Volume{one}, login.Account{UID: uid, GID: uid}))
		if got := owner(); got != 1234 {
			t.Errorf("the volume belongs to UID %d, want 1234", got)
		}
	}
}

// Restored folders replace the volumes at the next boot, even after an interruption. The old
// folders are kept.
func TestRestoredFoldersReplaceVolumes(t *testing.T) {
	a, b := run.Volume{Path: "/a"}.Folder(), run.Volume{Path: "/b"}.Folder()
	for _, moment := range []string{"none", "a was moved away", "a has its place"} {
		v := volumesAt(t)
		putFile(t, "old a", v.home, a, "x")
		putFile(t, "new a", v.home, restoredFolder, a, "x")
		putFile(t, "new b", v.home, restoredFolder, b, "x")
		putFile(t, "older a", v.home, replacedFolder, a, "x")
		move := func(from, to string) {
			check(t, os.RemoveAll(to))
			check(t, os.Rename(from, to))
		}
		if moment != "none" {
			move(filepath.Join(v.home, a), filepath.Join(v.home, replacedFolder, a))
		}
		if moment == "a has its place" {
			move(filepath.Join(v.home, restoredFolder, a), filepath.Join(v.home, a))
		}
		for range 2 {
			if err := v.finishRestore(); err != nil {
				t.Fatalf("%s: %v", moment, err)
			}
			hasText(t, "new a", v.home, a, "x")
			hasText(t, "new b", v.home, b, "x")
			hasText(t, "old a", v.home, replacedFolder, a, "x")
		}
	}
}

// The test's thread has mounts of its own, with a tmpfs as the volume disk.
func TestALockedGuestFollowsNoLinksInItsVolumesBeforeItsAppStarts(t *testing.T) {
	skipUnlessRoot(t)
	outer, inner := run.Volume{Path: "/data"}, run.Volume{Path: "/data/inner"}
	mount := func(v volumes) error { return v.mountFolders([]run.Volume{outer, inner}, run.Data{}) }
	for link, use := range map[string]func(volumes) error{
		outer.Folder():                 mount,
		outer.Folder() + "/inner":      mount,
		unownedPrefix + outer.Folder(): mount,
		restoredFolder:                 volumes.finishRestore,
		outer.Folder() + "/of-the-app": nil,
	} {
		v := volumesAt(t)
		target := filepath.Join(v.root, "etc")
		if link == unownedPrefix+outer.Folder() {
			target += "/x"
		}
		isSupported := true
		check(t, onOwnThread(func() error {
			if unix.Unshare(unix.CLONE_NEWNS) != nil || unix.MountSetattr(unix.AT_FDCWD, "/", unix.AT_RECURSIVE, &unix.MountAttr{Propagation: unix.MS_PRIVATE}) != nil {
				isSupported = false
				return nil
			}
			at := filepath.Join(v.home, link)
			if err := errors.Join(
				mountAt("tmpfs", v.root, "tmpfs", 0, ""), mountAt("tmpfs", v.home, "tmpfs", volumeFlags(run.Settings{Confidential: run.ConfidentialLocked}), ""),
				replaceFile(v.root+"/etc/x", "of the pack", 0o644), os.MkdirAll(filepath.Dir(at), 0o755), os.Symlink(target, at),
			); err != nil {
				return err
			}
			if err := mountAt("tmpfs", "/run", "tmpfs", 0, ""); err != nil { // for volumesList
				return err
			}
			if err := os.MkdirAll(filepath.Dir(volumesList), 0o755); err != nil {
				return err
			}
			if use == nil {
				err := errors.Join(mount(v), v.allowLinks())
				hasText(t, "of the pack", v.root, "data/of-the-app/x")
				return err
			}
			if use(v) == nil {
				t.Errorf("the link %s was followed", link)
			}
			hasText(t, "of the pack", v.root, "etc/x")
			return nil
		}))
		if !isSupported {
			t.Skip("the test needs mounts of its own, and Linux 5.14")
		}
	}
}

func TestAVolumeWithNoCopyBeginsEmpty(t *testing.T) {
	v := volumesAt(t)
	own, viewed, other := run.Volume{Path: "/own"}, run.Volume{Path: "/viewed"}, run.Volume{Path: "/other"}
	data := run.Data{NoCopy: []string{"/own", "/view"}, Views: []run.View{{Volume: viewed.Path, Path: "/view"}}}
	for _, folder := range []string{"own", "viewed", "view", "other"} {
		putFile(t, "of the image", v.root, folder, "x")
	}
	check(t, v.createUncopied([]run.Volume{own, viewed, other}, data))
	for one, want := range map[run.Volume]int{own: 0, viewed: 0, other: 1} {
		folder, err := v.ensureFolderFrom(one, filepath.Join(v.root, one.Path))
		check(t, err)
		if files, err := os.ReadDir(folder); err != nil || len(files) != want {
			t.Errorf("%s begins with %d files, want %d: %v", one.Path, len(files), want, err)
		}
	}
}

func TestHiddenVolumeBeginsWithTheFilesAtItsMount(t *testing.T) {
	v, hidden := volumesAt(t), run.Volume{Path: "/.compose/volume-1"}
	putFile(t, "from the image", v.root, "data/x")
	data := run.Data{Hidden: []string{hidden.Path}, Views: []run.View{
		{Volume: hidden.Path, Sub: "part", Path: "/part"}, {Volume: hidden.Path, Path: "/data"},
	}}
	folder, err := v.ensureFolder(hidden, data)
	check(t, err)
	hasText(t, "from the image", folder, "x")
}
