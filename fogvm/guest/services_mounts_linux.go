package guest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	copyfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// servicesHome has a folder for each service, with the mounts "root" and "disk". The latter is the
// service's part of the VM's disk, and has the layout of guestwire.DiskHome.
const servicesHome = agentHome + "/services"

// mountServices mounts the root file system of each service, and the volume disk.
func (a *agent) mountServices(cfg guestwire.Config) error {
	found, err := findDisks("/sys")
	if err != nil {
		return err
	}
	const skeleton = servicesHome + "/.skeleton"
	if err := makeSkeleton(skeleton); err != nil {
		return err
	}
	serials := layerSerials(found)
	var layers []string
	for i, serial := range serials {
		if strings.Contains(serial, guestwire.ToolboxMark) {
			break
		}
		layers = append(layers, fmt.Sprintf("%s/.%02d", servicesHome, i))
		if err := mountAt(found[serial], layers[i], "squashfs", unix.MS_RDONLY, ""); err != nil {
			return err
		}
	}
	for _, s := range cfg.Services {
		var lowers []string
		for _, i := range s.Layers {
			if i < 0 || i >= len(layers) {
				return fmt.Errorf("%s needs layer %d, but the VM has %d", s.Name, i, len(layers))
			}
			lowers = append(lowers, layers[i])
		}
		if err := a.mountServiceRoot(s, append(lowers, skeleton), serials); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	if len(cfg.Volumes) == 0 {
		return os.MkdirAll(volumesHome, 0o700)
	}
	if err := a.volumes.mountDisk(volumeFlags(cfg.Settings)); err != nil {
		return err
	}
	for _, v := range cfg.Volumes {
		if err := a.createSharedVolume(v, cfg.Services); err != nil {
			return fmt.Errorf("volume %s: %w", v.Path, err)
		}
	}
	return nil
}

func (a *agent) mountServiceRoot(s guestwire.Service, lowers, serials []string) error {
	disk, home := filepath.Join(serviceDisks, folderOf(s)), filepath.Join(servicesHome, s.Name)
	upper, work := filepath.Join(disk, written.UpperFolder), filepath.Join(disk, "work")
	if err := errors.Join(os.MkdirAll(upper, 0o755), os.MkdirAll(work, 0o755), os.Chmod(disk, 0o700)); err != nil {
		return err
	}
	if err := errors.Join(emptyTmp(upper), fitDisk(disk, describePack(lowers, serials), &s.Config.Settings)); errors.Is(err, written.ErrUnfit) {
		return err
	} else if err != nil {
		a.log.Warn("cannot clean up after the previous boot", "service", s.Name, "err", err)
	}
	return errors.Join(mountOverlay(lowers, upper, work, home+"/root"), bindAt(disk, home+"/disk"))
}

// createSharedVolume creates a missing volume. As in Docker, it starts with the files of the first
// service whose image has any at its mount point. A local folder hides those files.
func (a *agent) createSharedVolume(v run.Volume, services []guestwire.Service) error {
	whole := run.Place{Volume: v.Path}
	local := slices.ContainsFunc(services, func(s guestwire.Service) bool {
		return slices.ContainsFunc(s.Config.Data.Seeds, func(seed run.Seed) bool { return seed.Place == whole })
	})
	var filled, empty string
	for _, s := range services {
		for _, view := range s.Config.Data.Views {
			if view.Place != whole || local || slices.Contains(s.Config.Data.NoCopy, view.Path) {
				continue
			}
			folder, err := copyfs.RootPath(filepath.Join(servicesHome, s.Name, "root"), view.Path)
			if err != nil {
				return err
			}
			if entries, err := os.ReadDir(folder); len(entries) > 0 {
				filled = cmp.Or(filled, folder)
			} else if err == nil && !view.ReadOnly {
				empty = cmp.Or(empty, folder)
			}
		}
	}
	_, err := a.volumes.ensureFolderFrom(v, cmp.Or(filled, empty, noFiles))
	return err
}

// mountOverRun mounts a volume at /run, where services share their sockets. The folders of the
// agent stay visible. Their mounts are private, so other services do not see them in the volume.
func mountOverRun(source string) error {
	for _, own := range []string{guestwire.SecretsDir, agentHome} {
		if err := bindAt(own, filepath.Join(source, filepath.Base(own))); err != nil {
			return err
		}
	}
	return bindAt(source, "/run")
}
