package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	copyfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

const (
	// volumesHome is the mount point of the volume disk, which has one folder per volume.
	volumesHome = guestwire.DisksHome + "/volumes"
	// volumesList lists the volumes' paths, one per line, for guestwire's changes.sh.
	volumesList = "/run/formation/volumes.list"

	// Prefixes for a volume's folder name. They cannot collide, as those names begin with "%2F".
	fillingPrefix = ".new-"     // a folder that is being filled
	unownedPrefix = ".unowned-" // a marker file: the folder has no owner yet
)

// volumes are the guest's folders that outlive releases. They are mounted before accounts are
// created, because a home folder may be in a volume.
type volumes struct {
	home string // mount point of the volume disk
	root string // the VM's root folder
	log  *slog.Logger
}

// mountAll mounts each volume. A new volume starts with the root's files at its path.
func (v volumes) mountAll(list []run.Volume, data run.Data, flags uintptr) error {
	if len(list) == 0 {
		return nil
	}
	if err := v.mountDisk(flags); err != nil {
		return err
	}
	return v.mountFolders(list, data)
}

// volumeFlags returns the mount flags of the volumes. A locked release runs only the programs of its pack.
// Until allowLinks, the kernel also follows no link in its volumes: an earlier release may have planted one, to
// turn a write or a mount of the agent against the pack's files.
func volumeFlags(s run.Settings) uintptr {
	if s.Confidential == run.ConfidentialLocked {
		return unix.MS_NOEXEC | unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOSYMFOLLOW
	}
	return 0
}

// allowLinks lets the app follow the links in its volumes. The agent must have made all files and mounts.
func (v volumes) allowLinks() error {
	const followsNoLinks = 0x2000 // ST_NOSYMFOLLOW
	var st unix.Statfs_t
	if unix.Statfs(v.home, &st) != nil || st.Flags&followsNoLinks == 0 { // no volumes, or not locked
		return nil
	}
	return errors.Join(
		unix.MountSetattr(unix.AT_FDCWD, v.root, unix.AT_RECURSIVE, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NOSYMFOLLOW}),
		unix.MountSetattr(unix.AT_FDCWD, v.home, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSYMFOLLOW}),
	)
}

func (v volumes) mountDisk(flags uintptr) error {
	found, err := findDisks("/sys")
	if err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	device := found[guestwire.VolumesSerial]
	if device == "" {
		return errors.New("the node gave the VM no volume disk; upgrade formd on that node")
	}
	if err := mountWritable(device, v.home, flags, v.log); err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	if err := os.Chmod(v.home, 0o700); err != nil {
		return err
	}
	if err := v.finishRestore(); err != nil {
		return fmt.Errorf("restore volumes: %w", err)
	}
	return nil
}

func (v volumes) mountFolders(list []run.Volume, data run.Data) error {
	if err := v.createUncopied(list, data); err != nil {
		return err
	}
	if err := v.prepareSeeded(list, data); err != nil {
		return err
	}
	list = slices.Clone(list) // sort parents before their children
	slices.SortFunc(list, func(a, b run.Volume) int { return strings.Compare(a.Path, b.Path) })
	paths := ""
	for _, one := range list {
		folder, err := v.ensureFolder(one, data)
		if err == nil && slices.Contains(data.Hidden, one.Path) {
			continue
		}
		if err == nil {
			err = os.MkdirAll(filepath.Join(v.root, one.Path), 0o755)
		}
		if err == nil {
			err = unix.Mount(folder, filepath.Join(v.root, one.Path), "", unix.MS_BIND, "")
		}
		if err != nil {
			return fmt.Errorf("VOLUME %s: %w", one.Path, err)
		}
		paths += one.Path + "\n"
	}
	return os.WriteFile(volumesList, []byte(paths), 0o644)
}

// A volume disk may have these folders from a restore of files, as forms until version bac285a6 made it.
const (
	incomingFolder = ".restore"  // not accepted yet
	restoredFolder = ".restored" // the folders that will replace the volumes
	replacedFolder = ".before"   // the folders that were replaced
)

// finishRestore moves restored folders into place. If it is interrupted, the next boot resumes it.
func (v volumes) finishRestore() error {
	// Discard the data of a restore that was never accepted.
	if err := os.RemoveAll(filepath.Join(v.home, incomingFolder)); err != nil {
		return err
	}
	from := filepath.Join(v.home, restoredFolder)
	list, err := os.ReadDir(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range list {
		folder, before := filepath.Join(v.home, e.Name()), filepath.Join(v.home, replacedFolder, e.Name())
		if _, err := os.Stat(folder); err == nil {
			if err := errors.Join(os.RemoveAll(before), os.MkdirAll(filepath.Dir(before), 0o700)); err != nil {
				return err
			}
			if err := os.Rename(folder, before); err != nil {
				return err
			}
		}
		if err := os.Rename(filepath.Join(from, e.Name()), folder); err != nil {
			return err
		}
	}
	return errors.Join(os.RemoveAll(from), syncFolder(v.home))
}

// ensureFolder returns a volume's folder on the volume disk. It creates a missing folder
// atomically: as a copy of the root's folder at which the app sees it, or else empty and without an owner.
func (v volumes) ensureFolder(one run.Volume, data run.Data) (string, error) {
	return v.ensureFolderFrom(one, filepath.Join(v.root, findMountPath(data, one.Path)))
}

func (v volumes) ensureFolderFrom(one run.Volume, from string) (string, error) {
	folder := filepath.Join(v.home, one.Folder())
	if info, err := os.Stat(folder); errors.Is(err, unix.ELOOP) || err == nil && !info.IsDir() {
		return "", errors.New("the volume disk has a link or a file in place of its folder")
	} else if !errors.Is(err, fs.ErrNotExist) {
		return folder, err
	}
	part := filepath.Join(v.home, fillingPrefix+one.Folder())
	if err := os.RemoveAll(part); err != nil {
		return "", err
	}
	switch info, err := os.Stat(from); {
	case errors.Is(err, fs.ErrNotExist):
		if err := os.Mkdir(part, 0o755); err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(v.home, unownedPrefix+one.Folder()), nil, 0o600); err != nil {
			return "", err
		}
	case err != nil:
		return "", err
	case !info.IsDir():
		return "", errors.New("the path is a file, not a folder")
	default:
		if err := copyfs.CopyDir(part, from); err != nil {
			return "", fmt.Errorf("copy the existing files: %w", err)
		}
	}
	if err := syncFolder(v.home); err != nil {
		return "", err
	}
	if err := os.Rename(part, folder); err != nil {
		return "", err
	}
	return folder, syncFolder(v.home)
}

// noFiles is a folder that never exists. A volume that starts from it is empty.
const noFiles = agentHome + "/.missing"

// createUncopied creates the missing volumes that are mounted at a path of data.NoCopy.
func (v volumes) createUncopied(list []run.Volume, data run.Data) error {
	for _, one := range list {
		isUncopied := slices.Contains(data.NoCopy, one.Path) && !slices.Contains(data.Hidden, one.Path) ||
			slices.ContainsFunc(data.Views, func(view run.View) bool {
				return view.Place == run.Place{Volume: one.Path} && slices.Contains(data.NoCopy, view.Path)
			})
		if !isUncopied {
			continue
		}
		if _, err := v.ensureFolderFrom(one, noFiles); err != nil {
			return fmt.Errorf("VOLUME %s: %w", one.Path, err)
		}
	}
	return nil
}

// chownNew gives the volumes that were created empty to the application's user.
func (v volumes) chownNew(list []run.Volume, acc login.Account) error {
	for _, one := range list {
		folder, mark := filepath.Join(v.home, one.Folder()), filepath.Join(v.home, unownedPrefix+one.Folder())
		if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		if err := errors.Join(os.Chown(folder, acc.UID, acc.GID), os.Remove(mark)); err != nil {
			return fmt.Errorf("VOLUME %s: %w", one.Path, err)
		}
	}
	return nil
}
