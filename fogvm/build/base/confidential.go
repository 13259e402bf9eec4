package base

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/store/rootnode"
)

// confidentialCommandLine is measured, so it depends on neither the host nor the pack.
//
//   - initcall_blacklist=acpi_init: the host's ACPI code is not measured, and could read the guest's
//     memory. pci=lastbus=1 finds the devices without it.
//   - console, 8250, i8042, sysrq: the host gets no output, and sends no keys.
//   - no-kvmclock, random.*, efi, systemd.*: no clock, seed, variable or credential from the host.
//   - nopv: the kernel uses none of the hypervisor's shortcuts.
//   - ia32_emulation=0: a host can inject interrupt 0x80, which would be a system call.
//   - oops=panic: a kernel that the host has confused does not continue.
//
// The other words are those of an ordinary guest.
const confidentialCommandLine = "quiet panic=-1 rdinit=/init net.ifnames=0 rcupdate.rcu_expedited=1 " +
	"i8042.noaux i8042.nomux i8042.nopnp i8042.dumbkbd i8042.nokbd nopv " +
	"initcall_blacklist=acpi_init pci=lastbus=1 console=null 8250.nr_uarts=0 sysctl.kernel.sysrq=0 no-kvmclock " +
	"random.trust_cpu=on random.trust_bootloader=off ia32_emulation=0 oops=panic efi=noruntime systemd.import_credentials=no"

// Confidential says what a confidential base is derived from.
type Confidential struct {
	Parent cid.Cid // an ordinary base, complete in Source
	Source Source
	Agent  string // path of the static program form-guest-confidential
	// PartsDir is an optional folder that keeps the parts from Debian's archive. A later build takes them
	// from there, and so misses newer packages. Only one build may use the folder at a time.
	PartsDir string
}

// Source has the parent of a confidential base. *store.Store satisfies it.
type Source interface {
	Base(ctx context.Context, c cid.Cid) (*rootnode.Base, error)
	Path(e rootnode.Entry) (string, error)
}

// BuildConfidential derives a confidential base, and puts it into o.Store. The same parent, agent, key
// and archive content give the same CID. o.Name is required; o.Suite, o.Arch and o.Epoch are ignored.
func BuildConfidential(ctx context.Context, o Options, c Confidential) (_ cid.Cid, _ *rootnode.Base, err error) {
	if o.Store == nil || c.Source == nil || o.Name == "" || len(o.Key) != ed25519.PrivateKeySize {
		return cid.Undef, nil, errors.New("base: a name, a store and a signing key are needed")
	}
	if err := o.fillDefaults(); err != nil {
		return cid.Undef, nil, err
	}
	work, err := newWorkDir(ctx, o.WorkDir)
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: work folder: %w", err)
	}
	defer func() { err = errors.Join(err, work.remove()) }()
	b, err := deriveBase(ctx, o, c, work.path)
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: %w", err)
	}
	id, err := o.Store.PutBase(ctx, *b, o.Key)
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: store the root node: %w", err)
	}
	return id, b, nil
}

// IsDerivedFrom reports whether b declares that it is the confidential sibling of parent.
func IsDerivedFrom(b *rootnode.Base, parent cid.Cid) bool {
	return ParentOf(b) == parent.String()
}

// ParentOf returns the CID that a confidential base declares as its parent's, or "".
func ParentOf(b *rootnode.Base) string {
	rest, isDerived := strings.CutPrefix(b.Provenance, derivedFrom)
	if parent, _, ends := strings.Cut(rest, ";"); isDerived && ends && b.Runtime != nil {
		return parent
	}
	return ""
}

// HasStockFirmware reports whether b declares Debian's firmware without the hardening. It catches a stored base
// that was built so; only CheckRuntime catches one that lies.
func HasStockFirmware(b *rootnode.Base) bool {
	return strings.Contains(b.Provenance, "; "+firmwarePackage) && !strings.Contains(b.Provenance, hardenedTo)
}

// Words of a provenance.
const (
	derivedFrom = "derived from "
	hardenedTo  = " hardened to sha256 "
)

func deriveBase(ctx context.Context, o Options, c Confidential, work string) (*rootnode.Base, error) {
	parent, err := c.Source.Base(ctx, c.Parent)
	switch {
	case err != nil:
		return nil, err
	case parent.Runtime != nil:
		return nil, fmt.Errorf("%s is confidential already; name the ordinary base", parent.Name)
	case parent.Arch != "amd64" || runtime.GOARCH != "amd64":
		return nil, fmt.Errorf("confidential guests run only on amd64, but %s is for %s and this machine is %s", parent.Name, parent.Arch, runtime.GOARCH)
	}
	agent, err := os.ReadFile(c.Agent)
	if err != nil {
		return nil, fmt.Errorf("the agent: %w", err)
	}
	if !isStaticProgram(agent) {
		return nil, fmt.Errorf("%s is not a static program for amd64; build it with CGO_ENABLED=0", c.Agent)
	}
	rootfs, err := c.Source.Path(parent.Rootfs)
	if err != nil {
		return nil, err
	}
	if work, err = filepath.Abs(work); err != nil {
		return nil, err
	}
	p, err := obtainParts(ctx, o, cmp.Or(c.PartsDir, filepath.Join(work, "parts")), work, rootfs, parent.Rootfs.SHA256)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(agent)
	b := &rootnode.Base{
		Name: o.Name, Arch: parent.Arch, Rootfs: parent.Rootfs, KernelVersion: p.KernelVersion, Provenance: derivedFrom + c.Parent.String(),
		Packages: slices.DeleteFunc(slices.Clone(parent.Packages), func(line string) bool { return strings.HasPrefix(line, "linux-image-") }),
		Runtime:  &rootnode.Runtime{CommandLine: confidentialCommandLine, Firmware: p.Firmware, Agent: sum[:], OpensVariables: true},
	}
	for _, deb := range p.Packages {
		b.Packages = append(b.Packages, deb.Title)
		b.Provenance += "; " + deb.Title + " sha256 " + deb.SHA256
	}
	b.Provenance += p.Hardening
	if err := p.storeImages(ctx, o, b, agent, work); err != nil {
		return nil, err
	}
	b.Modules.Files = p.ModulesFiles
	if b.Modules.Verity, err = verity.Root(filepath.Join(p.dir, modulesFile)); err != nil {
		return nil, err
	}
	b.Rootfs.Verity, err = verity.Root(rootfs)
	return b, err
}

// storeImages stores copies of the parts. The initramfs is the agent's archive, then that of the modules.
func (p *parts) storeImages(ctx context.Context, o Options, b *rootnode.Base, agent []byte, work string) error {
	err := writeCPIO(filepath.Join(work, "initrd"), agentRecords(agent))
	if err != nil {
		return err
	}
	for _, image := range []struct {
		entry              *rootnode.Entry
		file, kind, format string
	}{
		{&b.Firmware, firmwareFile, "firmware", "raw"},
		{&b.Kernel, kernelFile, "kernel", "vmlinuz"},
		{&b.Initrd, earlyFile, "initrd", "cpio"},
		{&b.Modules, modulesFile, "modules", "squashfs"},
	} {
		o.printProgress("storing %s", image.kind)
		path := filepath.Join(work, image.kind)
		if err := appendFile(path, filepath.Join(p.dir, image.file)); err != nil {
			return err
		}
		if *image.entry, err = o.Store.AddImage(ctx, path, image.kind, image.format); err != nil {
			return fmt.Errorf("store %s: %w", image.kind, err)
		}
	}
	return nil
}

// appendFile appends the file from to the file to, which it creates if necessary.
func appendFile(to, from string) error {
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(to, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

func isStaticProgram(program []byte) bool {
	f, err := elf.NewFile(bytes.NewReader(program))
	return err == nil && f.Machine == elf.EM_X86_64 && !slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP })
}

// summarizeFirmware refuses firmware that would boot a kernel without checking it.
func summarizeFirmware(image []byte) (rootnode.FirmwareSummary, error) {
	firmware, err := attest.ParseFirmware(image)
	return rootnode.FirmwareSummary(firmware), err
}
