package attest

import (
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"
	"github.com/google/go-sev-guest/proto/sevsnp"
)

const (
	// ReportSize is the length of a report.
	ReportSize = abi.ReportSize
	// MaxCertificateSize bounds each certificate. AMD's have less than half of it.
	MaxCertificateSize = 4096
	// SimulatedMark is the street address in the subject of each certificate of the simulated
	// processor. AMD's certificates have no street address.
	SimulatedMark = "UNPROTECTED: simulated by Formation, not issued by AMD"
)

// Evidence is a processor's report, with the certificates of the key that signed it.
type Evidence struct {
	Report []byte
	// Certificates, in DER, are the chip's (VCEK), and then either none or both of AMD's signing key
	// (ASK) and root key (ARK).
	Certificates [][]byte
}

// Expected are the values that a report must have.
type Expected struct {
	Measurement [48]byte // what booted
	HostData    [32]byte // fixed by the host at launch
	ReportData  [64]byte // chosen by the guest
}

// Facts describe the processor behind verified evidence.
type Facts struct {
	Simulated bool
	Family    string
	Chip      []byte
	Levels    Levels // those to which the signing key belongs
}

// IsSimulated reports whether the evidence claims to be of the simulated processor. It verifies
// nothing, and only tells which command line to expect.
func IsSimulated(e Evidence) bool {
	if len(e.Certificates) == 0 {
		return false
	}
	vcek, err := parseCertificate(e.Certificates[0])
	return err == nil && isMarked(vcek)
}

func isMarked(c *x509.Certificate) bool {
	return len(c.Subject.StreetAddress) == 1 && c.Subject.StreetAddress[0] == SimulatedMark
}

// HostDataOf returns a report's HOST_DATA. It verifies nothing.
func HostDataOf(report []byte) ([32]byte, error) {
	r, err := parseWholeReport(report)
	if err != nil {
		return [32]byte{}, err
	}
	return [32]byte(r.HostData), nil
}

// ReportDataOf returns a report's REPORT_DATA. It verifies nothing.
func ReportDataOf(report []byte) ([64]byte, error) {
	r, err := parseWholeReport(report)
	if err != nil {
		return [64]byte{}, err
	}
	return [64]byte(r.ReportData), nil
}

// SignerOf returns the chip and levels whose certificate a report needs. It verifies nothing. The
// family is empty if the report names none, or an unknown one.
func SignerOf(report []byte) (Facts, error) {
	r, err := parseWholeReport(report)
	if err != nil {
		return Facts{}, err
	}
	facts := Facts{Chip: r.ChipId, Levels: levelsOf(r.ReportedTcb)}
	if family := kds.ProductLineFromFms(r.Cpuid1EaxFms); family != "Unknown" {
		facts.Family = family
	}
	return facts, nil
}

func checkReportSize(report []byte) error {
	if len(report) != ReportSize {
		return fmt.Errorf("the report has %d bytes instead of %d", len(report), ReportSize)
	}
	return nil
}

func parseWholeReport(report []byte) (*sevsnp.Report, error) {
	if err := checkReportSize(report); err != nil {
		return nil, err
	}
	return parseReport(report)
}

// parseReport ignores bytes after the report, as the library does.
func parseReport(report []byte) (*sevsnp.Report, error) {
	if len(report) < ReportSize {
		return nil, checkReportSize(report)
	}
	r, err := abi.ReportToProto(report)
	if err != nil {
		return nil, fmt.Errorf("the report is malformed: %w", err)
	}
	return r, nil
}

func parseCertificate(der []byte) (*x509.Certificate, error) {
	if len(der) > MaxCertificateSize {
		return nil, errors.New("it is too large")
	}
	return x509.ParseCertificate(der)
}
