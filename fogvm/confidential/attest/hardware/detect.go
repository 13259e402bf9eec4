// Package hardware is a host's side of confidential guests: it detects SEV-SNP and TDX, and caches
// AMD's certificates. Its findings are hints; only a guest's evidence proves anything.
package hardware

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// Support says what a host can launch.
type Support struct {
	// SNP and TDX are nil if the host can use them, and otherwise say why not.
	SNP, TDX error
	// CBit and ReducedBits are cbitpos and reduced-phys-bits for QEMU's sev-snp-guest.
	CBit, ReducedBits int
}

// Host is what detection looks at.
type Host struct {
	Root        fs.FS
	CPUID       func(leaf uint32) (eax, ebx uint32)
	QEMUObjects func() ([]byte, error) // the output of -object help
}

// Detect examines this machine and the given QEMU program.
func Detect(ctx context.Context, qemu string) Support {
	return Host{Root: os.DirFS("/"), CPUID: cpuid, QEMUObjects: func() ([]byte, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return exec.CommandContext(ctx, qemu, "-object", "help").Output()
	}}.Detect()
}

// Detect examines the host. It runs QEMU only if processor and kernel are ready.
func (h Host) Detect() Support {
	const highestLeaf, encryptionLeaf, snpBit = 0x80000000, 0x8000001f, 1 << 4
	var features, bits uint32
	if highest, _ := h.CPUID(highestLeaf); highest >= encryptionLeaf {
		features, bits = h.CPUID(encryptionLeaf)
	}
	var s Support
	switch _, err := fs.Stat(h.Root, "dev/sev"); {
	case features&snpBit == 0:
		s.SNP = errors.New("the processor has no SEV-SNP")
	case !h.isOn("kvm_amd", "sev_snp"):
		s.SNP = errors.New("KVM has SEV-SNP turned off; turn it on in the BIOS, and load kvm_amd of Linux 6.11 or later with sev_snp=1")
	case err != nil:
		s.SNP = fmt.Errorf("the security processor is missing; load the module ccp: %w", err)
	default:
		s.SNP = h.needObject("sev-snp-guest", "9.1")
		s.CBit, s.ReducedBits = int(bits&0x3f), max(1, int(bits>>6&0x3f)) // QEMU refuses 0
	}
	s.TDX = errors.New("KVM offers no TDX")
	if h.isOn("kvm_intel", "tdx") {
		s.TDX = h.needObject("tdx-guest", "10.1")
	}
	return s
}

func (h Host) isOn(module, parameter string) bool {
	b, err := fs.ReadFile(h.Root, "sys/module/"+module+"/parameters/"+parameter)
	value := strings.TrimSpace(string(b))
	return err == nil && (value == "Y" || value == "1")
}

func (h Host) needObject(name, since string) error {
	objects, err := h.QEMUObjects()
	if err != nil {
		return fmt.Errorf("cannot ask QEMU for its objects: %w", err)
	}
	if !slices.Contains(strings.Fields(string(objects)), name) {
		return fmt.Errorf("QEMU has no %s; install QEMU %s or later", name, since)
	}
	return nil
}
