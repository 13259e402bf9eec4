package guest

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// mountVolume is the kind of mount that shows a volume, or a part of one.
const mountVolume = "volume"

// orderMounts lists the mounts and the volumes that they would hide, parents first.
func orderMounts(s run.Settings) []run.Mount {
	list := slices.Clone(s.Mounts)
	for _, v := range s.Volumes {
		if !slices.Contains(s.Data.Hidden, v.Path) && slices.ContainsFunc(s.Mounts, func(m run.Mount) bool { return strings.HasPrefix(v.Path, m.Path+"/") }) {
			list = append(list, run.Mount{Kind: mountVolume, Path: v.Path, Source: filepath.Join(volumesHome, v.Folder())})
		}
	}
	slices.SortStableFunc(list, func(a, b run.Mount) int { return strings.Compare(a.Path, b.Path) })
	return list
}

// applyMounts makes the pack's mounts. The volumes and the secrets must be in place.
func applyMounts(s run.Settings, user login.Account) error {
	s.Mounts = slices.Clone(s.Mounts)
	for _, v := range s.Data.Views {
		source, err := prepareView(volumesHome, v, user)
		if err != nil {
			return fmt.Errorf("mount %s: %w", v.Path, err)
		}
		s.Mounts = append(s.Mounts, run.Mount{Kind: mountVolume, Path: v.Path, Source: source, ReadOnly: v.ReadOnly})
	}
	list := orderMounts(s)
	for _, m := range list {
		if err := applyMount(m, user); err != nil {
			return fmt.Errorf("mount %s: %w", m, err)
		}
	}
	// Last, because a mount may need a mount point in a read-only one.
	for _, m := range list {
		if !m.ReadOnly {
			continue
		}
		flags := uintptr(unix.MS_REMOUNT | unix.MS_BIND | unix.MS_RDONLY)
		if m.Kind == mountVolume {
			flags |= volumeFlags(s) // a remount clears the flags that it does not name
		} else if m.Kind == run.MountTmpfs {
			flags |= tmpfsFlags(m)
		}
		if err := unix.Mount("", m.Path, "", flags, ""); err != nil {
			return fmt.Errorf("make %s read-only: %w", m, err)
		}
	}
	return nil
}

func applyMount(m run.Mount, user login.Account) (err error) {
	switch m.Kind {
	case run.MountTmpfs:
		return mountTmpfs(m)
	case run.MountSecret:
		if m.Parts == 0 {
			m.Source = filepath.Join(guestwire.SecretsDir, m.Source)
		} else if m.Source, err = joinSecretFile(m); err != nil {
			return err
		}
		if err := os.Chown(m.Source, cmp.Or(m.UID, user.UID), cmp.Or(m.GID, user.GID)); err != nil {
			return err
		}
		if err := unix.Chmod(m.Source, m.Mode); err != nil || m.Source == m.Path {
			return err
		}
	case mountVolume:
		if m.Path == "/run" {
			return mountOverRun(m.Source)
		}
	case run.MountCopy:
		if !m.ReadOnly {
			if err := chownTreeOnce(m.Source, user); err != nil {
				return err
			}
		}
	}
	if err := makeBindTarget(m.Source, m.Path); err != nil {
		return err
	}
	return unix.Mount(m.Source, m.Path, "", unix.MS_BIND, "")
}

// mountTmpfs mounts an empty folder in memory. /run is in memory already and has the agent's files, so it only takes the options.
func mountTmpfs(m run.Mount) error {
	flags, size := tmpfsFlags(m), ""
	if m.Bytes > 0 {
		size = fmt.Sprintf("size=%d", m.Bytes)
	}
	if target, _ := filepath.EvalSymlinks(m.Path); target != "/run" { // the path may not exist yet
		return mountAt("tmpfs", m.Path, "tmpfs", flags, fmt.Sprintf("mode=%o,uid=%d,gid=%d,%s", cmp.Or(m.Mode, 0o1777), m.UID, m.GID, size))
	}
	if err := unix.Mount("", "/run", "", unix.MS_REMOUNT|flags, size); err != nil {
		return err
	}
	if m.UID != 0 || m.GID != 0 {
		if err := chownFileSystem("/run", m.UID, m.GID); err != nil {
			return err
		}
	}
	if m.Mode == 0 {
		return nil
	}
	return unix.Chmod("/run", m.Mode)
}

func tmpfsFlags(m run.Mount) (flags uintptr) {
	named := strings.Fields(m.Flags)
	if slices.Contains(named, "noexec") {
		flags |= unix.MS_NOEXEC
	}
	if !slices.Contains(named, "suid") {
		flags |= unix.MS_NOSUID
	}
	if !slices.Contains(named, "dev") {
		flags |= unix.MS_NODEV
	}
	return flags
}

// chownFileSystem changes the owner of top and all below it, except for other file systems that are mounted there.
func chownFileSystem(top string, uid, gid int) error {
	var outer unix.Stat_t
	if err := unix.Stat(top, &outer); err != nil {
		return err
	}
	return filepath.WalkDir(top, func(name string, entry fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err := cmp.Or(err, unix.Lstat(name, &st)); err != nil {
			return err
		}
		if st.Dev == outer.Dev {
			return os.Lchown(name, uid, gid)
		} else if entry.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
}

// chownTreeOnce gives a tree to a user other than root. It changes top last, to mark the work done.
func chownTreeOnce(top string, user login.Account) error {
	var st unix.Stat_t
	if err := unix.Stat(top, &st); err != nil || user.UID == 0 || int(st.Uid) == user.UID {
		return err
	}
	err := filepath.WalkDir(top, func(name string, _ fs.DirEntry, err error) error {
		if err != nil || name == top {
			return err
		}
		return os.Lchown(name, user.UID, user.GID)
	})
	if err != nil {
		return err
	}
	return os.Chown(top, user.UID, user.GID)
}

// makeBindTarget creates a missing target as a folder or a file, whichever source is.
func makeBindTarget(source, target string) error {
	if _, err := os.Stat(target); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if info.IsDir() {
		return os.MkdirAll(target, 0o755)
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	return os.WriteFile(target, nil, 0o644)
}

// revealArguments fills in the arguments that were sent as secret variables.
func revealArguments(c *guestwire.Config, env []string) (err error) {
	if c.Entrypoint, err = run.RevealArguments(c.Entrypoint, env); err != nil || c.Health == nil {
		return err
	}
	health := *c.Health
	c.Health = &health
	health.Command, err = run.RevealArguments(health.Command, env)
	return err
}
