package base

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/confidential/ovmf"
	"github.com/formthefog/formation/store/rootnode"
)

// The packages of a confidential base. No version is pinned, because versions leave the archive.
const (
	firmwarePackage = "ovmf-amdsev"
	firmwarePath    = "usr/share/ovmf/OVMF.amdsev.fd"
	kernelPackage   = "linux-image-6.12-cloud-amd64"
	btrfsPackage    = "btrfs-progs"
)

// firmwareSuites are tried in this order.
var firmwareSuites = []string{"trixie", "forky", "sid"}

// toolPackages supply depmod and xz for the build, so that the result does not depend on the host's.
var toolPackages = []string{"kmod", "xz-utils", "libc6", "liblzma5", "libzstd1", "libssl3"}

// The files in a folder of parts.
const (
	firmwareFile = "firmware.fd"
	kernelFile   = "vmlinuz"
	earlyFile    = "modules.cpio"
	modulesFile  = "modules.sqfs"
	partsFile    = "parts.json" // written last
)

// parts describes all of a confidential base that does not depend on the agent.
type parts struct {
	Recipe        string // what they were made from, except the archive's content
	KernelVersion string
	Firmware      rootnode.FirmwareSummary
	Hardening     string // for the provenance
	ModulesFiles  rootnode.Digest
	Packages      []debPackage

	dir string
}

// obtainParts returns the parts in dir, after making them if they are missing or do not fit.
func obtainParts(ctx context.Context, o Options, dir, work, rootfs string, rootfsSum []byte) (*parts, error) {
	recipe := fmt.Sprintln(ovmf.Recipe, rootfsSum, o.Mirror, o.SecurityMirror, kernelPackage,
		controlModules, diskModules, teeModules, keptModules.String(), droppedModules.String())
	p, manifest := &parts{dir: dir}, filepath.Join(dir, partsFile)
	if text, err := os.ReadFile(manifest); err == nil && json.Unmarshal(text, p) == nil && p.Recipe == recipe {
		return p, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	for _, name := range []string{partsFile, firmwareFile, kernelFile, earlyFile, modulesFile} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	keys, removeKeys, err := writeKeys("", false)
	if err != nil {
		return nil, err
	}
	p = &parts{dir: dir, Recipe: recipe}
	if err = p.addFirmware(ctx, o, work, keys); err == nil {
		err = p.addKernel(ctx, o, work, keys, rootfs)
	}
	if err := errors.Join(err, removeKeys()); err != nil {
		return nil, err
	}
	text, err := json.Marshal(p)
	if err != nil {
		return nil, err
	}
	return p, os.WriteFile(manifest, text, 0o644)
}

func (p *parts) addFirmware(ctx context.Context, o Options, work, keys string) error {
	var failures []error
	for _, o.Suite = range firmwareSuites {
		o.printProgress("looking for %s in %s", firmwarePackage, o.Suite)
		tree := filepath.Join(work, "firmware-"+o.Suite)
		d, err := newDownloader(ctx, filepath.Join(work, "apt-"+o.Suite), aptSources(o, keys)[:1])
		if err == nil {
			p.Packages, err = d.unpack(ctx, tree, firmwarePackage)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", o.Suite, err))
			continue
		}
		if err := p.hardenFirmware(filepath.Join(tree, firmwarePath)); err != nil {
			return fmt.Errorf("%s of %s cannot start a confidential guest: %w", firmwarePackage, o.Suite, err)
		}
		return nil
	}
	return fmt.Errorf("cannot download %s from %s:\n%w", firmwarePackage, o.Mirror, errors.Join(failures...))
}

func (p *parts) hardenFirmware(from string) error {
	stock, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	image, err := ovmf.Harden(stock)
	if err != nil {
		return err
	}
	p.Hardening = fmt.Sprintf("; %s sha256 %x%s%x", filepath.Base(firmwarePath), sha256.Sum256(stock), hardenedTo, sha256.Sum256(image))
	if err = os.WriteFile(filepath.Join(p.dir, firmwareFile), image, 0o644); err == nil {
		p.Firmware, err = summarizeFirmware(image)
	}
	return err
}

func (p *parts) addKernel(ctx context.Context, o Options, work, keys, rootfs string) error {
	if o.Suite = DefaultSuite; o.SecurityMirror == "" {
		o.SecurityMirror = securityMirror(ctx, o.Mirror, o.Suite)
	}
	o.printProgress("downloading %s and %s", kernelPackage, btrfsPackage)
	d, err := newDownloader(ctx, filepath.Join(work, "apt"), aptSources(o, keys))
	if err != nil {
		return err
	}
	image, err := d.findImage(ctx, kernelPackage)
	if err != nil {
		return err
	}
	tree := filepath.Join(work, "tree")
	debs, err := d.unpack(ctx, tree, btrfsPackage, image)
	if err != nil {
		return err
	}
	p.Packages, p.KernelVersion = append(p.Packages, debs...), strings.TrimPrefix(image, "linux-image-")
	config, err := os.ReadFile(filepath.Join(tree, "boot/config-"+p.KernelVersion))
	if err != nil {
		return err
	}
	if err := checkConfidentialConfig(string(config)); err != nil {
		return fmt.Errorf("%s cannot run a confidential guest: %w", image, err)
	}
	if err := appendFile(filepath.Join(p.dir, kernelFile), filepath.Join(tree, "boot/vmlinuz-"+p.KernelVersion)); err != nil {
		return err
	}
	if _, err := d.unpack(ctx, filepath.Join(work, "tools"), toolPackages...); err != nil {
		return err
	}
	o.printProgress("packing the modules of kernel %s", p.KernelVersion)
	release, err := prepareModules(ctx, work, p.KernelVersion)
	if err != nil {
		return err
	}
	if err := writeEarlyModules(filepath.Join(p.dir, earlyFile), release); err != nil {
		return err
	}
	p.ModulesFiles, err = writeModulesLayer(filepath.Join(p.dir, modulesFile), release, filepath.Join(tree, "sbin/mkfs.btrfs"), rootfs)
	return err
}
