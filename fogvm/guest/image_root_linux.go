package guest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	copyfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/run"

	"github.com/formthefog/formation/fogvm/guest/internal/toolbox"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/hostsfile"
)

// Paths in the guest of a container image.
const (
	agentHome   = "/run/formation"
	toolboxRoot = agentHome + "/base"       // the base, read-only
	agentBinary = agentHome + "/form-guest" // this program
	toolsDir    = agentHome + "/bin"        // a link to agentBinary for each tool and helper
)

// makeSkeleton creates a layer below an image, with files that programs expect and the image may
// lack. In a layer, those files do not count as changes of the VM.
func makeSkeleton(dir string) error {
	for _, folder := range []string{"dev", "etc", "proc", "run", "sys", "tmp"} {
		if err := os.MkdirAll(filepath.Join(dir, folder), 0o755); err != nil {
			return err
		}
	}
	return errors.Join(
		os.Chmod(filepath.Join(dir, "tmp"), 0o777|os.ModeSticky),
		os.WriteFile(filepath.Join(dir, "etc/passwd"), []byte(onlyRoot), 0o644),
		os.WriteFile(filepath.Join(dir, "etc/group"), []byte("root:x:0:\n"), 0o644),
		os.Symlink("/proc/mounts", filepath.Join(dir, "etc/mtab")),
	)
}

// mountReadOnly stacks layers without a writable part. Such an overlay needs two folders,
// so the last is an empty one.
func mountReadOnly(layers []string, at string) error {
	const empty = layerMount + "/empty"
	if err := os.MkdirAll(empty, 0o755); err != nil {
		return err
	}
	return mountAt("overlay", at, "overlay", unix.MS_RDONLY|unix.MS_NODEV|unix.MS_NOSUID, "lowerdir="+strings.Join(layers, ":")+":"+empty)
}

// mountRun mounts a tmpfs on the new root's /run. For an image, it copies the image's /run into the
// tmpfs and adds the toolbox.
func mountRun(layers layerMounts) error {
	mountMemory := func(at string) error { return mountAt("tmpfs", at, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755") }
	if !layers.isImage() {
		return cmp.Or(mountMemory(newRoot+"/run"), makeMountPoints(newRoot, agentHome), linkDisks())
	}
	const staged = "/newrun"
	if err := errors.Join(makeMountPoints(newRoot, "dev", "proc", "run", "sys"), mountMemory(staged)); err != nil {
		return err
	}
	if err := copyfs.CopyDir(staged, newRoot+"/run", copyfs.WithAllowXAttrErrors()); err != nil {
		return fmt.Errorf("copy the image's /run into memory: %w", err)
	}
	if err := unix.Mount(staged, newRoot+"/run", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("move /run: %w", err)
	}
	if err := makeMountPoints(newRoot, agentHome, guestwire.SecretsDir, "run/lock"); err != nil {
		return err
	}
	// The image may let its user write to /run, but nobody can rename a mount.
	if err := errors.Join(mountMemory(newRoot+agentHome), mountMemory(newRoot+guestwire.SecretsDir), linkDisks()); err != nil {
		return err
	}
	return mountToolbox(layers.toolbox, cmp.Or(layers.agent, "/init"))
}

// linkDisks makes the links that guestwire.DisksHome describes.
func linkDisks() error {
	return errors.Join(os.Symlink(guestwire.DiskHome, newRoot+agentHome+"/disk"), os.Symlink(volumesHome, newRoot+agentHome+"/volumes"))
}

// makeMountPoints makes each name below root a folder, and replaces a link or file of that name.
func makeMountPoints(root string, names ...string) error {
	for _, name := range names {
		if path := filepath.Join(root, name); !isFolder(path) {
			if err := errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o755)); err != nil {
				return err
			}
		}
	}
	return nil
}

func mountToolbox(layers []string, agent string) error {
	if err := errors.Join(mountReadOnly(layers, newRoot+toolboxRoot),
		os.WriteFile(newRoot+agentBinary, nil, 0o755), os.Mkdir(newRoot+toolsDir, 0o755)); err != nil {
		return err
	}
	if err := unix.Mount(agent, newRoot+agentBinary, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount %s: %w", agentBinary, err)
	}
	for _, name := range append(toolbox.Names(), sshHelper, sftpHelper, initHelper, limitsHelper, serviceHelper) {
		if err := os.Symlink(agentBinary, newRoot+toolPath(name)); err != nil {
			return err
		}
	}
	return nil
}

func toolPath(name string) string { return toolsDir + "/" + name }

// tuneForImage sets the limits that containers usually have, and lets the kernel load its
// modules from the toolbox.
func tuneForImage() error {
	const files = 1 << 20
	return errors.Join(
		os.WriteFile("/proc/sys/kernel/modprobe", []byte(toolPath("modprobe")), 0),
		os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 2147483647"), 0),
		unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: files, Max: files}),
	)
}

// writeImageHosts replaces /etc/hosts, as a container runtime does. Programs listen on the
// address of their host name, so that must not be a loopback address.
func writeImageHosts(hostname, address string, extra []run.Host) error {
	var system unix.Utsname
	if err := unix.Uname(&system); err != nil {
		return err
	}
	if domain := unix.ByteSliceToString(system.Domainname[:]); run.IsHostname(domain) { // the kernel's default is "(none)"
		hostname = hostname + "." + domain + " " + hostname
	}
	text := hostsfile.Local + hostsfile.Format(extra) + address + "\t" + hostname + "\n"
	return errors.Join(writeFile("/etc/hosts", text, 0o644), RecordWritten("/etc/hosts", text))
}
