// Package base makes the base that packs build on: a Debian root file system with OpenSSH, a
// kernel, its modules, and the few modules that a guest must load before it can see its disks.
//
// Guarantees:
//   - apt verifies everything against the archive's keys in the folder keys, and no others.
//   - Two builds with the same Epoch, key and archive content give the same CID.
//   - The images contain no names, addresses, host keys, logs, caches or device nodes of the host.
//   - If a build is cancelled or killed, mmdebstrap ends and undoes its mounts. The next build with
//     the same WorkDir removes the files of a killed one, and none of the host that it had mounted.
//
// Not guaranteed: that the archive's content stays the same. A base rebuilt after a security update
// has another CID, and its package list shows the differences.
//
// Building needs mmdebstrap, squashfs-tools 4.5, and root or the right to create user namespaces.
// BuildConfidential needs only apt and squashfs-tools.
package base

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/rootnode"
)

// Defaults of Options.
const (
	DefaultName   = "debian:12"
	DefaultSuite  = "bookworm"
	DefaultMirror = "http://deb.debian.org/debian"
)

// Store is where a finished base goes. *store.Store satisfies it.
type Store interface {
	// AddImage chunks the file at path and takes ownership of it.
	AddImage(ctx context.Context, path, kind, format string) (rootnode.Entry, error)
	PutBase(ctx context.Context, b rootnode.Base, key ed25519.PrivateKey) (cid.Cid, error)
}

// Options configure a build. Only WorkDir is required, and for Build also Store and Key.
type Options struct {
	Name   string // "debian:12"
	Suite  string // such as "bookworm"; default: see SuiteOf
	Arch   string // Debian architecture; default: the host's
	Mirror string // of the main archive; the guest's own sources always name the public one

	// SecurityMirror serves SUITE-security. By default it is the one that belongs to
	// Mirror, where there is one, else DefaultSecurityMirror.
	SecurityMirror string

	// Epoch is the time of every file. Zero means the environment's SOURCE_DATE_EPOCH or, without
	// that, the mirror's date for the suite's last point release, which is stable from day to day.
	Epoch time.Time

	// WorkDir is an existing scratch folder with 1 GiB free. Build works in a subfolder base-*, and
	// removes it afterwards, as well as those of killed builds.
	WorkDir string
	Store   Store
	Key     ed25519.PrivateKey // signs the base
	Out     io.Writer          // progress lines; may be nil

	lock *os.File // of the work folder, for mmdebstrap to hold; may be nil
}

// Artefacts are the files of a base before they are in a store.
type Artefacts struct {
	Kernel, Initrd, Modules, Rootfs string // paths

	KernelVersion string   // "6.1.0-56-cloud-amd64"
	Packages      []string // "name version architecture", sorted
	Provenance    string
	RootfsFiles   rootnode.Digest // as store.Entry.Files
}

// Build assembles a base and puts it into o.Store. The caller names it.
func Build(ctx context.Context, o Options) (_ cid.Cid, _ *rootnode.Base, err error) {
	if o.Store == nil || len(o.Key) != ed25519.PrivateKeySize {
		return cid.Undef, nil, errors.New("base: a store and a signing key are needed")
	}
	if err := o.fillDefaults(); err != nil {
		return cid.Undef, nil, err
	}
	work, err := newWorkDir(ctx, o.WorkDir)
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: work folder: %w", err)
	}
	defer func() { err = errors.Join(err, work.remove()) }()
	o.lock = work.lock
	a, err := assembleArtefacts(ctx, o, work.path)
	if err != nil {
		return cid.Undef, nil, err
	}
	return storeArtefacts(ctx, o, a)
}

// Assemble makes the files of a base in dir, which must exist, and stores nothing.
func Assemble(ctx context.Context, o Options, dir string) (*Artefacts, error) {
	o.WorkDir = cmp.Or(o.WorkDir, dir)
	if err := o.fillDefaults(); err != nil {
		return nil, err
	}
	return assembleArtefacts(ctx, o, dir)
}

func storeArtefacts(ctx context.Context, o Options, a *Artefacts) (cid.Cid, *rootnode.Base, error) {
	b := rootnode.Base{
		Name: o.Name, Arch: o.Arch,
		KernelVersion: a.KernelVersion, Packages: a.Packages, Provenance: a.Provenance,
	}
	for _, part := range []struct {
		entry              *rootnode.Entry
		path, kind, format string
	}{
		{&b.Kernel, a.Kernel, "kernel", "vmlinuz"},
		{&b.Initrd, a.Initrd, "initrd", "cpio"},
		{&b.Modules, a.Modules, "modules", "squashfs"},
		{&b.Rootfs, a.Rootfs, "rootfs", "squashfs"},
	} {
		o.printProgress("storing %s", part.kind)
		entry, err := o.Store.AddImage(ctx, part.path, part.kind, part.format)
		if err != nil {
			return cid.Undef, nil, fmt.Errorf("base: store %s: %w", part.kind, err)
		}
		*part.entry = entry
	}
	b.Rootfs.Files = a.RootfsFiles
	c, err := o.Store.PutBase(ctx, b, o.Key)
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: store the root node: %w", err)
	}
	return c, &b, nil
}

func (o *Options) fillDefaults() (err error) {
	if o.WorkDir == "" {
		return errors.New("base: no work folder")
	}
	if o.Suite, err = SuiteOf(o.Name, o.Suite); err != nil {
		return err
	}
	o.Name, o.Arch = cmp.Or(o.Name, NameOf(o.Suite)), cmp.Or(o.Arch, runtime.GOARCH)
	o.Mirror = strings.TrimSuffix(cmp.Or(o.Mirror, DefaultMirror), "/")
	o.SecurityMirror = strings.TrimSuffix(o.SecurityMirror, "/")
	if o.Out == nil {
		o.Out = io.Discard
	}
	if text := os.Getenv("SOURCE_DATE_EPOCH"); text != "" && o.Epoch.IsZero() {
		seconds, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return fmt.Errorf("base: SOURCE_DATE_EPOCH: %w", err)
		}
		o.Epoch = time.Unix(seconds, 0).UTC()
	}
	if o.Epoch.Unix() < 0 && !o.Epoch.IsZero() {
		return fmt.Errorf("base: epoch %s is before 1970", o.Epoch)
	}
	return nil
}

func (o *Options) printProgress(format string, args ...any) {
	// A failed progress line must not fail the build.
	_, _ = fmt.Fprintf(o.Out, "base: "+format+"\n", args...)
}

func assembleArtefacts(ctx context.Context, o Options, dir string) (*Artefacts, error) {
	if o.Epoch.IsZero() {
		epoch, err := releaseDate(ctx, o.Mirror, o.Suite)
		if err != nil {
			return nil, fmt.Errorf("base: %w (set SOURCE_DATE_EPOCH to build without asking)", err)
		}
		o.Epoch = epoch
	}
	if o.SecurityMirror == "" {
		o.SecurityMirror = securityMirror(ctx, o.Mirror, o.Suite)
	}
	a := &Artefacts{
		Kernel:  filepath.Join(dir, "vmlinuz"),
		Initrd:  filepath.Join(dir, "modules.cpio"),
		Modules: filepath.Join(dir, "modules.sqfs"),
		Rootfs:  filepath.Join(dir, "rootfs.sqfs"),
	}
	o.printProgress("bootstrapping %s (%s) from %s: a minute or two", o.Suite, o.Arch, o.Mirror)
	side, err := runBootstrap(ctx, o, dir, a.Rootfs)
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(side.dir)
	if err := a.fillFromNotes(o, side); err != nil {
		return nil, err
	}
	o.printProgress("kernel %s", a.KernelVersion)
	if err := os.Rename(filepath.Join(side.dir, "tree/boot/vmlinuz-"+a.KernelVersion), a.Kernel); err != nil {
		return nil, fmt.Errorf("base: kernel image: %w", err)
	}
	if err := checkConfig(filepath.Join(side.dir, "tree/boot/config-"+a.KernelVersion)); err != nil {
		return nil, err
	}
	modules := filepath.Join(side.dir, "tree/lib/modules", a.KernelVersion)
	if err := writeInitrd(a.Initrd, modules); err != nil {
		return nil, fmt.Errorf("base: initrd: %w", err)
	}
	o.printProgress("packing the kernel's modules")
	if err := packModules(ctx, o.Epoch, side.dir, a.KernelVersion, a.Modules); err != nil {
		return nil, err
	}
	return a, nil
}

func (a *Artefacts) fillFromNotes(o Options, side *sideTree) error {
	read := func(name string) string { return strings.TrimSpace(side.notes[name]) }
	a.KernelVersion, a.RootfsFiles = read("release"), side.files
	if a.KernelVersion == "" || filepath.Base(a.KernelVersion) != a.KernelVersion {
		return fmt.Errorf("base: the bootstrap named no kernel release (%q)", a.KernelVersion)
	}
	a.Packages = append(strings.Split(read("packages"), "\n"), read("kernel-package"))
	a.Provenance = fmt.Sprintf("mmdebstrap --variant=minbase %s %s; epoch %d; kernel package sha256 %s",
		o.Suite, o.Arch, o.Epoch.Unix(), read("kernel-sha256"))
	return nil
}

// manifestFile describes a folder of artefacts. It is written last, to mark it as complete.
const manifestFile = "base.json"

// Save writes the manifest that BuildFrom reads. The artefacts must be in dir.
func (a *Artefacts) Save(dir string) error {
	b, err := json.Marshal(a)
	if err != nil {
		return fmt.Errorf("base: %w", err)
	}
	file := filepath.Join(dir, manifestFile)
	if err := os.WriteFile(file+".new", b, 0o600); err != nil {
		return fmt.Errorf("base: %w", err)
	}
	return os.Rename(file+".new", file)
}

// BuildFrom moves the artefacts that Assemble and Save wrote in dir into o.Store. It returns the
// same results as Build.
func BuildFrom(ctx context.Context, o Options, dir string) (cid.Cid, *rootnode.Base, error) {
	if o.Store == nil || len(o.Key) != ed25519.PrivateKeySize {
		return cid.Undef, nil, errors.New("base: a store and a signing key are needed")
	}
	o.WorkDir = cmp.Or(o.WorkDir, dir)
	if err := o.fillDefaults(); err != nil {
		return cid.Undef, nil, err
	}
	b, err := os.ReadFile(filepath.Join(dir, manifestFile))
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: %s does not contain a complete base: %w", dir, err)
	}
	var a Artefacts
	if err := json.Unmarshal(b, &a); err != nil {
		return cid.Undef, nil, fmt.Errorf("base: %s: %w", dir, err)
	}
	return storeArtefacts(ctx, o, &a)
}
