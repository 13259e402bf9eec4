package attest

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"
)

// Bits of a report's PLATFORM_INFO. The library's own check refuses every bit that it does not know,
// and so would refuse newer firmware.
const (
	platformAliasChecked = 1 << 5
	platformTrustedIO    = 1 << 7
)

// check is one reason to refuse evidence. A test removes each check, and requires that some bad
// evidence then passes.
type check struct {
	name string
	run  func(*verification) error
}

func require(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

func contains(list [][]byte, b []byte) bool {
	return slices.ContainsFunc(list, func(x []byte) bool { return bytes.Equal(x, b) })
}

// chainChecks decide whether the issuers of the chip's certificate are trusted.
var chainChecks = []check{
	{"simulated", func(v *verification) error {
		return require(!isMarked(v.vcek) || v.conditions.Simulated,
			"the evidence is of a simulated processor, which protects nothing, and only real hardware is allowed")
	}},
	{"readable family", func(v *verification) error {
		// Later families arrange their levels differently, and the library would misread them.
		return require(v.family == "Genoa" || v.family == "Milan", "evidence of the processor family %q cannot be verified yet", v.family)
	}},
	{"one certificate", func(v *verification) error {
		// The library looks for PEM first. It would verify a certificate that is hidden in the signature
		// of a forged one, and then take chip and levels from the forged one.
		hidden, _ := pem.Decode(v.vcek.Raw)
		return require(hidden == nil, "the chip's certificate has another certificate hidden in it")
	}},
	{"AMD's root", func(v *verification) error {
		builtIn := v.amd[v.family]
		return require(!v.needsAMD() || builtIn != nil && builtIn.ProductCerts.Ark.Equal(v.issuers.Ark), "the root certificate is not AMD's")
	}},
	{"accepted root", func(v *verification) error {
		return require(isMarked(v.vcek) || len(v.conditions.Roots) == 0 || contains(v.conditions.Roots, v.issuers.Ark.Raw),
			"the root certificate is not among the accepted ones")
	}},
	{"known signing key", func(v *verification) error {
		// The host chooses the chain, and could otherwise bring a signing key that AMD has withdrawn.
		builtIn := v.amd[v.family]
		return require(!v.needsAMD() || len(v.lists) > 0 || builtIn != nil && builtIn.ProductCerts.Ask.Equal(v.issuers.Ask),
			"AMD's signing key (ASK) is not the known one, and there is no revocation list to judge it by")
	}},
	{"list's signature", func(v *verification) error {
		for _, list := range v.lists {
			if err := list.CheckSignatureFrom(v.issuers.Ark); err != nil {
				return fmt.Errorf("the revocation list is not signed by the root: %w", err)
			}
		}
		return nil
	}},
	{"revoked", func(v *verification) error {
		for _, list := range v.lists {
			for _, entry := range list.RevokedCertificateEntries {
				if entry.SerialNumber.Cmp(v.issuers.Ask.SerialNumber) == 0 {
					return errors.New("AMD has revoked the signing key (ASK) of the chip's certificate")
				}
			}
		}
		return nil
	}},
	{"list's age", func(v *verification) error {
		at := time.Unix(v.conditions.Time, 0).UTC()
		current := func(list *x509.RevocationList) bool { return !at.After(list.NextUpdate) }
		return require(len(v.lists) == 0 || slices.ContainsFunc(v.lists, current),
			"the revocation list was already out of date on %s", at.Format(time.DateOnly))
	}},
}

// needsAMD reports whether the chain must end in AMD's root.
func (v *verification) needsAMD() bool { return !isMarked(v.vcek) && len(v.conditions.Roots) == 0 }

// reportChecks decide whether the certificate's chip has made exactly this report.
var reportChecks = []check{
	{"size", func(v *verification) error { return checkReportSize(v.raw) }},
	{"every bit", func(v *verification) error {
		// The library verifies the signature of its own encoding, which drops half of the stepping.
		encoded, err := abi.ReportToAbiBytes(v.report)
		return require(err == nil && bytes.HasPrefix(v.raw, encoded), "the report has reserved bits set")
	}},
	{"signing key", func(v *verification) error {
		signer, err := abi.ParseSignerInfo(v.report.SignerInfo)
		return require(err == nil && signer.SigningKey == abi.VcekReportSigner && !signer.MaskChipKey,
			"the report is not signed with the chip's own key (VCEK)")
	}},
	{"signature", (*verification).verifySignature},
	{"chip's ID", func(v *verification) error {
		// The library accepts an ID of zeros with any certificate.
		return require(bytes.Equal(v.report.ChipId, v.extensions.HWID), "the report's chip ID is masked, or is not that of the certificate")
	}},
	{"certified levels", func(v *verification) error {
		// The library takes any version with a level above 127 for zero. The key of the oldest firmware
		// could then vouch for the newest.
		return require(v.report.ReportedTcb == uint64(v.extensions.TCBVersion),
			"the report's firmware levels (%v) are not those of the certificate (%v)",
			levelsOf(v.report.ReportedTcb), levelsOf(uint64(v.extensions.TCBVersion)))
	}},
}

// conditionChecks decide whether a genuine report is good enough.
var conditionChecks = []check{
	{"listed family", func(v *verification) error {
		_, listed := v.conditions.Firmware[v.family]
		return require(listed, "processors of the family %s are not allowed", v.family)
	}},
	{"listed chip", func(v *verification) error {
		return require(len(v.conditions.Chips) == 0 || contains(v.conditions.Chips, v.report.ChipId), "the chip %x is not among the allowed ones", v.report.ChipId)
	}},
	{"fields", (*verification).validateFields},
	{"committed levels", func(v *verification) error {
		have := levelsOf(v.report.CommittedTcb)
		return require(kds.TCBPartsLE(v.lowestLevels().parts(), have.parts()),
			"the host can go back to firmware that is too old: it has committed %v, and needs %v", have, v.lowestLevels())
	}},
	{"alias check", func(v *verification) error {
		return require(v.report.PlatformInfo&platformAliasChecked != 0, "the host's firmware has not completed the memory alias check (AMD-SB-3015)")
	}},
	{"trusted I/O", func(v *verification) error {
		return require(v.report.PlatformInfo&platformTrustedIO == 0, "the host has SEV-TIO turned on, which opens private memory to devices")
	}},
}

func (v *verification) lowestLevels() Levels { return v.conditions.Firmware[v.family] }
