package base

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/u-root/u-root/pkg/cpio"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// The modules in a confidential initramfs. It has no modprobe, so a cipher comes before its users.
var (
	controlModules = []string{"virtio_pci", "virtio_console"}
	diskModules    = []string{
		"virtio_blk", "virtio_net", "squashfs", "overlay", "sha256_ssse3", "crc32c_intel", "aesni_intel", "xts", "dm_verity", "dm_crypt", "btrfs",
	}
	teeModules = []string{"aesni_intel", "sev_guest"} // sev_guest needs AES-GCM, and loads only on hardware
)

// A host can add any device, and udev would load its driver. So the layer of modules has only the
// drivers that need no device, and no other way to talk to the host.
var (
	droppedModules = regexp.MustCompile(`^kernel/(drivers|sound|arch/x86/(kvm|events|kernel)|virt|net/(9p|vmw_vsock)|fs/(9p|efivarfs))/`)
	keptModules    = regexp.MustCompile(`^kernel/drivers/(md/|block/(loop|nbd|zram)|net/(wireguard|vxlan|ipvlan|bonding|tun|tap|veth|dummy|macvlan|geneve|ifb|vrf))`)
)

// checkConfidentialConfig refuses a kernel that lacks what a confidential guest needs.
func checkConfidentialConfig(config string) error {
	lines := strings.Split(config, "\n")
	for _, option := range append([]string{"CONFIG_AMD_MEM_ENCRYPT", "CONFIG_EFI_STUB", "CONFIG_NF_TABLES_INET"}, builtIn...) {
		if !slices.Contains(lines, option+"=y") {
			return fmt.Errorf("it has no built-in %s", option)
		}
	}
	for _, option := range []string{"SEV_GUEST", "TSM_REPORTS", "CONFIGFS_FS", "DM_VERITY", "DM_CRYPT", "BTRFS_FS", "WIREGUARD", "NF_TABLES"} {
		if !slices.Contains(lines, "CONFIG_"+option+"=y") && !slices.Contains(lines, "CONFIG_"+option+"=m") {
			return fmt.Errorf("it has no CONFIG_%s", option)
		}
	}
	return nil
}

// prepareModules decompresses, selects and indexes the modules in work/tree, with the programs in
// work/tools. It returns the folder of the release.
func prepareModules(ctx context.Context, work, version string) (release string, err error) {
	runTool := func(name, program string, args ...string) error {
		const libraries = "tools/lib/x86_64-linux-gnu"
		loader := []string{
			filepath.Join(work, libraries, "ld-linux-x86-64.so.2"), "--library-path", libraries + ":tools/usr/lib/x86_64-linux-gnu", "--argv0", name, "tools/" + program,
		}
		_, err := runIn(ctx, work, []string{"LC_ALL=C"}, append(loader, args...)...)
		return err
	}
	index := func() error {
		return runTool("depmod", "bin/kmod", "--config", os.DevNull, "--basedir", "tree", version)
	}
	relative := path.Join("tree/lib/modules", version)
	release = filepath.Join(work, relative)
	var compressed []string
	err = fs.WalkDir(os.DirFS(work), relative, func(name string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(name, ".ko.xz") {
			compressed = append(compressed, name)
		}
		return err
	})
	if err == nil && len(compressed) > 0 {
		err = runTool("xz", "usr/bin/xz", append([]string{"--decompress", "--no-sparse"}, compressed...)...)
	}
	if err == nil {
		err = index()
	}
	if err == nil {
		err = removeUnwantedModules(release)
	}
	if err == nil {
		err = index()
	}
	return release, err
}

func removeUnwantedModules(release string) error {
	ix, err := loadModuleIndex(release)
	if err != nil {
		return err
	}
	isDropped := func(name string) bool {
		return droppedModules.MatchString(ix.file[name]) && !keptModules.MatchString(ix.file[name])
	}
	// A module that is wanted keeps its dependencies, whatever they are.
	wanted := slices.DeleteFunc(slices.Sorted(maps.Keys(ix.file)), isDropped)
	kept, err := ix.loadOrder(slices.Concat(wanted, controlModules, diskModules, teeModules))
	if err != nil {
		return err
	}
	for _, file := range ix.file {
		if !slices.Contains(kept, file) {
			err = errors.Join(err, os.Remove(filepath.Join(release, file)))
		}
	}
	return err
}

// writeEarlyModules writes the archive with the modules of the initramfs and two lists. In
// /lib/modules/load, the line "# disks" precedes those that only a guest with disks needs.
// /lib/modules/load-tee has those for the processor's reports.
func writeEarlyModules(image, release string) error {
	ix, err := loadModuleIndex(release)
	if err != nil {
		return err
	}
	control, controlErr := ix.loadOrder(controlModules)
	boot, bootErr := ix.loadOrder(slices.Concat(controlModules, diskModules))
	tee, teeErr := ix.loadOrder(teeModules)
	if err := errors.Join(controlErr, bootErr, teeErr); err != nil {
		return err
	}
	records, err := moduleRecords(release, slices.Compact(slices.Sorted(slices.Values(slices.Concat(boot, tee)))))
	if err != nil {
		return err
	}
	return writeCPIO(image, append(records,
		cpio.StaticFile("lib/modules/load", formatLoadList(control)+"# disks\n"+formatLoadList(boot[len(control):]), 0o644),
		cpio.StaticFile("lib/modules/load-tee", formatLoadList(tee), 0o644)))
}

// writeModulesLayer writes the layer with a release's modules and mkfs.btrfs, and returns the digest
// of its files. They get the time of the root file system.
func writeModulesLayer(image, release, mkfs, rootfs string) (digest []byte, err error) {
	epoch, err := checkLibraries(mkfs, rootfs)
	if err != nil {
		return nil, err
	}
	f, err := os.Create(image)
	if err != nil {
		return nil, err
	}
	files := sha256.New()
	err = squashfs.Write(f, epoch.Unix(), func(w io.Writer) error {
		layer := layerWriter{tar.NewWriter(io.MultiWriter(files, w)), epoch}
		err := errors.Join(layer.addFolder("usr"), layer.addFolder("usr/lib"), layer.addFolder("usr/lib/formation"),
			layer.addFile("usr/lib/formation/mkfs.btrfs", mkfs, 0o755), layer.addFolder("usr/lib/modules"))
		if err != nil {
			return err
		}
		return errors.Join(layer.addTree("usr/lib/modules/"+filepath.Base(release), release), layer.Close())
	})
	return files.Sum(nil), errors.Join(err, f.Close())
}

// checkLibraries fails if the root file system lacks a library of the program. It returns the time of
// that file system.
func checkLibraries(program, rootfs string) (epoch time.Time, err error) {
	f, err := elf.Open(program)
	if err != nil {
		return epoch, err
	}
	defer f.Close()
	missing, err := f.ImportedLibraries()
	if err != nil {
		return epoch, err
	}
	err = squashfs.List(rootfs, func(h *tar.Header) error {
		if path.Dir(h.Name) == "usr/lib/x86_64-linux-gnu" {
			epoch = h.ModTime
			missing = slices.DeleteFunc(missing, func(name string) bool { return name == path.Base(h.Name) })
		}
		return nil
	})
	if err == nil && len(missing) > 0 {
		err = fmt.Errorf("%s needs %s, which the ordinary base lacks; build that base again with form base build",
			filepath.Base(program), strings.Join(missing, ", "))
	}
	return epoch, err
}

// layerWriter writes entries that do not depend on the host's users, clock or umask.
type layerWriter struct {
	*tar.Writer
	epoch time.Time
}

func (w layerWriter) addFolder(name string) error {
	return w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o755, ModTime: w.epoch})
}

func (w layerWriter) addFile(name, from string, mode int64) error {
	data, err := os.ReadFile(from)
	if err == nil {
		err = w.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: int64(len(data)), ModTime: w.epoch})
	}
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

// addTree leaves symbolic links out.
func (w layerWriter) addTree(name, from string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(below string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			return w.addFolder(path.Join(name, below))
		case entry.Type().IsRegular():
			return w.addFile(path.Join(name, below), filepath.Join(from, below), 0o644)
		}
		return nil
	})
}
