package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	copyfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// mountVolumes mounts the volumes of a guest. A task has no volume disk, but needs the files of its
// writable mounts, so it keeps those volumes on its own disk.
func (a *agent) mountVolumes(cfg guestwire.Config) error {
	if cfg.Member != nil { // its host has mounted the disk
		return a.volumes.mountFolders(cfg.Volumes, cfg.Data)
	}
	if cfg.Task == nil || len(cfg.Data.Seeds)+len(cfg.Data.Views) == 0 {
		return a.volumes.mountAll(cfg.Volumes, cfg.Data, volumeFlags(cfg.Settings))
	}
	const onDisk = guestwire.DiskHome + "/volumes"
	if err := os.MkdirAll(onDisk, 0o700); err != nil {
		return err
	}
	if err := mountAt(onDisk, a.volumes.home, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	return a.volumes.mountFolders(listVolumes(cfg), cfg.Data)
}

// listVolumes returns the volumes that mountVolumes mounts.
func listVolumes(c guestwire.Config) []run.Volume {
	if c.Task == nil || len(c.Data.Seeds)+len(c.Data.Views) == 0 {
		return c.Volumes
	}
	return lists.Map(c.Task.Folders, func(dir string) run.Volume { return run.Volume{Path: dir} })
}

// prepareSeeded creates the volumes of writable mounts. As in Docker, such a mount hides the image's
// files, and a volume below it starts with them.
func (v volumes) prepareSeeded(list []run.Volume, d run.Data) error {
	for _, s := range d.Seeds {
		if s.Sub != "" {
			continue
		}
		folder, part := filepath.Join(v.home, s.OnDisk()), filepath.Join(v.home, fillingPrefix+s.OnDisk())
		if _, err := os.Stat(folder); err == nil {
			continue
		}
		err := errors.Join(os.RemoveAll(part), os.Mkdir(part, 0o755))
		var st unix.Stat_t
		if unix.Stat(filepath.Join(v.root, findMountPath(d, s.Volume)), &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
			err = errors.Join(err, os.Chown(part, int(st.Uid), int(st.Gid)), unix.Chmod(part, st.Mode&0o7777))
		}
		if err == nil {
			err = os.Rename(part, folder)
		}
		if err != nil {
			return fmt.Errorf("mount %s: %w", s.Target, err)
		}
	}
	for _, one := range list {
		if slices.ContainsFunc(d.Seeds, func(s run.Seed) bool { return strings.HasPrefix(one.Path, s.Volume+"/") }) {
			if _, err := v.ensureFolder(one, d); err != nil {
				return fmt.Errorf("VOLUME %s: %w", one.Path, err)
			}
		}
	}
	return nil
}

func readSecretFile(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(guestwire.SecretsDir, name))
}

// mergeSeeds brings the owner's local changes into the volumes, and reports the conflicts. It
// returns the settings to mount.
func (a *agent) mergeSeeds(cfg guestwire.Config, user login.Account) (run.Settings, error) {
	s := cfg.Settings
	s.Volumes = listVolumes(cfg)
	if cfg.Hold != nil { // the data or the secrets have not arrived
		s.Data.Seeds, s.Data.Views = nil, nil
	}
	if len(s.Data.Seeds) == 0 || a.isSuccessor {
		return s, nil
	}
	disks, err := findDisks("/sys")
	if err != nil {
		return s, err
	}
	merger := seed.Merger{
		Root: a.volumes.root, Volumes: a.volumes.home, Changes: filepath.Join(guestwire.DiskHome, changedFiles),
		Release: strings.Join(layerSerials(disks), " "), UID: user.UID, GID: user.GID,
		ReadSecret: readSecretFile, Sync: func() error { return syncFolder(a.volumes.home) }, Log: a.log,
	}
	var lines []string
	for _, one := range s.Data.Seeds {
		conflicts, err := merger.Merge(one)
		if isDiskFull(err) {
			return s, fmt.Errorf("the volumes have no room for the files of %s; raise x-formation.size of that mount", one.Name)
		} else if err != nil {
			return s, fmt.Errorf("bring in the files of %s: %w", one.Name, err)
		}
		for _, c := range conflicts {
			lines = append(lines, describeConflict(s.Data, one, c))
		}
	}
	if len(lines) == 0 {
		return s, nil
	}
	for _, line := range lines {
		fmt.Fprintf(a.output, "[%s]\n", line)
	}
	if more := len(lines) - maxConflicts; more > 0 {
		lines = append(lines[:maxConflicts], fmt.Sprintf("its log names %d more such files", more))
	}
	return s, os.WriteFile(guestwire.ConflictsFile, []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

// prepareView returns the path of a view's place, which it creates if it is missing.
func prepareView(home string, v run.View, user login.Account) (string, error) {
	source, err := copyfs.RootPath(filepath.Join(home, run.Place{Volume: v.Volume}.OnDisk()), v.Sub)
	if err != nil {
		return "", err
	}
	return source, makeOwned(source, v.File, user)
}

// makeOwned creates a missing file or folder, and its missing parents, for a user.
func makeOwned(name string, isFile bool, user login.Account) error {
	_, err := os.Lstat(name)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeOwned(filepath.Dir(name), false, user); err != nil {
		return err
	}
	if isFile {
		err = os.WriteFile(name, nil, 0o644)
	} else {
		err = os.Mkdir(name, 0o755)
	}
	if err != nil {
		return err
	}
	return os.Chown(name, user.UID, user.GID)
}

// joinSecretFile writes the parts of a large secret to one file in memory, and returns its path.
func joinSecretFile(m run.Mount) (string, error) {
	value, err := seed.JoinSecret(readSecretFile, m.Source, m.Parts)
	if err != nil {
		return "", err
	}
	name := filepath.Join(agentHome, "joined", m.Source)
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return "", err
	}
	return name, os.WriteFile(name, value, 0o400)
}
