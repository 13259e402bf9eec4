package attest

import (
	"fmt"

	"github.com/google/go-sev-guest/kds"
)

// Levels are the security patch levels of a processor's firmware. AMD calls them the TCB version.
type Levels struct{ Boot, TEE, SNP, Microcode uint8 }

// String returns the levels for a message.
func (l Levels) String() string {
	return fmt.Sprintf("boot loader %d, TEE %d, SNP %d, microcode %d", l.Boot, l.TEE, l.SNP, l.Microcode)
}

func (l Levels) parts() kds.TCBParts {
	return kds.TCBParts{BlSpl: l.Boot, TeeSpl: l.TEE, SnpSpl: l.SNP, UcodeSpl: l.Microcode}
}

func levelsOf(version uint64) Levels {
	p := kds.DecomposeTCBVersion(kds.TCBVersion(version))
	return Levels{Boot: p.BlSpl, TEE: p.TeeSpl, SNP: p.SnpSpl, Microcode: p.UcodeSpl}
}

// Conditions say which processors are trusted. The zero Conditions trust none.
type Conditions struct {
	// Simulated also accepts evidence of the simulated processor, which anybody can forge.
	Simulated bool
	// Firmware has the lowest levels by family: "Genoa" or "Milan". Other families are refused. It
	// applies to the simulated processor too, which is a Genoa.
	Firmware map[string]Levels
	// Chips lists the IDs of the accepted chips. Empty means any.
	Chips [][]byte
	// Time, in Unix seconds, is when certificates and revocation lists are judged. A chip's
	// certificate may be younger, because AMD issues it when it is asked for.
	Time int64
	// RevocationLists are in DER, as AMD serves them. If some belong to the evidence's root, one of
	// those must be current at Time.
	RevocationLists [][]byte
	// Roots, if set, replace AMD's root certificates. Evidence under them counts as real. They are
	// for tests and the simulator.
	Roots [][]byte
}

// DefaultFirmware returns the families and levels that an owner trusts unless told otherwise.
//
// The levels are those that AMD's security bulletins have named for Genoa: AMD-SB-3030 for the boot
// loader, AMD-SB-3037 and AMD-SB-3038 (November 2026) for SNP, and AMD-SB-3027 for the microcode.
// Genoa-X counts its microcode separately, and may need a lower level. Milan is missing because its
// attestation keys have been extracted by software alone (arXiv 2605.12990).
func DefaultFirmware() map[string]Levels {
	return map[string]Levels{"Genoa": {Boot: 0x0c, SNP: 0x1d, Microcode: 0x56}}
}
