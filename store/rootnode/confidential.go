package rootnode

import (
	"crypto/sha256"
	"crypto/sha512"
	"strings"
)

// ConfidentialVersion is the version of a confidential pack or base. A reader of a lower version would run such a pack
// unprotected, so it must refuse the pack.
const ConfidentialVersion = 4

// VerityBlock is the size in bytes of dm-verity's data blocks and hash blocks.
const VerityBlock = 4096

// Runtime is what a confidential base has besides its images. With the hashes of the kernel and the
// initramfs, it determines a guest's measurement.
type Runtime struct {
	CommandLine string          `json:"command_line" cbor:"cmdline"` // of the kernel; see CommandLineFor
	Firmware    FirmwareSummary `json:"firmware" cbor:"firmware"`
	Agent       Digest          `json:"agent" cbor:"agent"` // SHA-256 of /init in the initramfs
	// OpensVariables may be false in a stored base. Its agent then refuses to start with a sealed variable.
	OpensVariables bool `json:"opens_variables,omitempty" cbor:"variables,omitempty"`
}

// FirmwareSummary is what a measurement needs of the firmware. It converts to attest.Firmware.
type FirmwareSummary struct {
	Digest   []byte      `json:"digest" cbor:"digest"`     // the launch digest after the firmware's pages
	Sections [][3]uint32 `json:"sections" cbor:"sections"` // address, size and type of further pages
	Table    uint32      `json:"table" cbor:"table"`       // address of the table with the kernel's hashes
	Reset    uint32      `json:"reset" cbor:"reset"`       // address at which further processors start
}

// The kernel passes this variable to the agent if its processor is simulated.
const (
	TEEVariable  = "FORMATION_TEE"
	TEESimulated = "simulated"
)

// simulationWords also skip tests of timers and ciphers, which are slow under emulation. They are
// measured, so a change would lock every simulated instance out of its key.
const simulationWords = " " + TEEVariable + "=" + TEESimulated + " no_timer_check tsc=reliable cryptomgr.notests"

// CommandLineFor returns the kernel's command line on a real or a simulated processor.
func (r *Runtime) CommandLineFor(simulated bool) string {
	if simulated {
		return r.CommandLine + simulationWords
	}
	return r.CommandLine
}

// FormatVersion returns the version that the base's content requires.
func (b *Base) FormatVersion() int {
	if b.Runtime != nil {
		return ConfidentialVersion
	}
	return Version
}

// CheckBase returns ErrCorrupt if only one of the pack and its base b is confidential.
func (r *Root) CheckBase(b *Base) error {
	switch isConfidential := r.Run.Confidential != ""; {
	case isConfidential && b.Runtime == nil:
		return corruptf("the pack is confidential, but its base %s is not", b.Name)
	case !isConfidential && b.Runtime != nil:
		return corruptf("the base %s is only for confidential packs", b.Name)
	}
	return nil
}

// maxCommandLine leaves room for simulationWords in the kernel's 2,048 bytes.
const maxCommandLine = 1900

func (b *Base) validateRuntime() error {
	r := b.Runtime
	switch {
	case r == nil && b.Firmware.Root.Defined():
		return corruptf("only a confidential base has firmware")
	case r == nil:
		return nil
	case !b.Firmware.Root.Defined() || !b.Initrd.Root.Defined():
		return corruptf("a confidential base needs firmware and an initramfs")
	case len(b.Modules.Verity) == 0 || len(b.Rootfs.Verity) == 0:
		return corruptf("a confidential base needs dm-verity roots of its modules and its root file system")
	case !isValidCommandLine(r.CommandLine):
		return corruptf("kernel command line %.80q", r.CommandLine)
	case len(r.Agent) != sha256.Size || len(r.Firmware.Digest) != sha512.Size384:
		return corruptf("agent hash of %d bytes, firmware digest of %d bytes", len(r.Agent), len(r.Firmware.Digest))
	}
	return nil
}

func isValidCommandLine(line string) bool {
	isUnprintable := func(c rune) bool { return c < ' ' || c > '~' }
	return line != "" && len(line) <= maxCommandLine && !strings.ContainsFunc(line, isUnprintable) && !strings.Contains(line, TEEVariable)
}
