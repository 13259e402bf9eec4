// Package recorded judges the report of an SEV-SNP processor, or a quote of TDX, that any program has recorded.
// It needs no network.
package recorded

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/go-sev-guest/abi"

	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/tdx"
)

// MaxBytes limits a file with evidence.
const MaxBytes = 64 << 10

// ErrNoCertificate means that nothing follows an SEV-SNP report.
var ErrNoCertificate = errors.New("an SEV-SNP report without the chip's certificate")

func isTDX(data []byte) bool {
	const teeTDX = 0x81
	return len(data) >= 8 && data[0] >= 4 && data[0] <= 5 && data[1] == 0 && binary.LittleEndian.Uint32(data[4:]) == teeTDX && data[2] != 0
}

func isSNP(data []byte) bool {
	return len(data) >= attest.ReportSize && data[0] >= 2 && bytes.Equal(data[1:4], []byte{0, 0, 0})
}

// Is reports whether a file starts like evidence. No chain and no CAR file does.
func Is(data []byte) bool { return isTDX(data) || isSNP(data) }

// Check judges a file for which Is holds. Certificates must be valid at now.
func Check(data []byte, now time.Time) (*chain.Report, error) {
	r := &chain.Report{Fields: map[string]string{}}
	switch {
	case len(data) > MaxBytes:
		r.Add(chain.KindEvidence, chain.Failed, "the file has more than %d bytes", MaxBytes)
	case isTDX(data):
		checkTDX(r, data, now)
	case len(bytes.Trim(data[attest.ReportSize:], "\x00")) == 0:
		return nil, ErrNoCertificate
	default:
		checkSNP(r, data, now)
	}
	return r, nil
}

func addField(r *chain.Report, name string, value []byte) {
	r.Fields[name] = fmt.Sprintf("%x", value)
	r.Add(chain.KindField, chain.Unchecked, "%s is %x", name, value)
}

func checkSNP(r *chain.Report, data []byte, now time.Time) {
	e := attest.Evidence{Report: data[:attest.ReportSize], Certificates: splitCertificates(data[attest.ReportSize:])}
	policy := attest.Conditions{Simulated: true, Time: now.Unix(), Firmware: attest.DefaultFirmware()}
	got, err := attest.InspectSNP(e, policy)
	if err != nil {
		r.Add(chain.KindEvidence, chain.Failed, "SEV-SNP: %v", err)
		return
	}
	genuine := fmt.Sprintf("an AMD %s (%v) has signed this SEV-SNP report", got.Family, got.Levels)
	// With the family allowed, the error names a fault of the guest, which matters more.
	_, exposed := attest.VerifySNP(e, attest.Conditions{Simulated: true, Time: now.Unix(), Firmware: map[string]attest.Levels{got.Family: {}}}, got.Expected)
	_, outdated := attest.VerifySNP(e, policy, got.Expected)
	switch {
	case got.Simulated:
		r.Add(chain.KindEvidence, chain.Unprotected, "a simulated processor has signed this report, and anybody can make one")
	case exposed != nil:
		r.Add(chain.KindEvidence, chain.Unprotected, "%s, but %v", genuine, exposed)
	case outdated != nil:
		r.Add(chain.KindEvidence, chain.Weak, "%s, but by this version's defaults %v", genuine, outdated)
	default:
		r.Add(chain.KindEvidence, chain.OK, "%s; whether AMD has revoked a certificate is unchecked", genuine)
	}
	addField(r, "measurement", got.Measurement[:])
	addField(r, "host_data", got.HostData[:])
	addField(r, "report_data", got.ReportData[:])
	addField(r, "chip_id", got.Chip)
}

// splitCertificates reads PEM, DER, or the table of an extended report. It returns the chip's certificate
// first, and the root last.
func splitCertificates(data []byte) (all [][]byte) {
	certificates, _ := x509.ParseCertificates(data) // none after an error
	add := func(der []byte) {
		if c, err := x509.ParseCertificate(der); err == nil {
			certificates = append(certificates, c)
		}
	}
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		add(block.Bytes)
	}
	if table, err := abi.ParseSnpCertTableHeader(data); err == nil && len(certificates) == 0 {
		for _, entry := range table {
			if end := uint64(entry.Offset) + uint64(entry.Length); end <= uint64(len(data)) {
				add(data[entry.Offset:end])
			}
		}
	}
	depth := func(c *x509.Certificate) int {
		switch {
		case bytes.Equal(c.RawSubject, c.RawIssuer):
			return 2
		case c.IsCA:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(certificates, func(a, b *x509.Certificate) int { return depth(a) - depth(b) })
	for _, c := range certificates {
		all = append(all, c.Raw)
	}
	return all
}

func checkTDX(r *chain.Report, data []byte, now time.Time) {
	got, err := tdx.Inspect(data, tdx.Options{Time: now.Unix()})
	switch {
	case err != nil:
		r.Add(chain.KindEvidence, chain.Failed, "TDX: %v", err)
		return
	case got.Debug:
		r.Add(chain.KindEvidence, chain.Unprotected, "an Intel platform has signed this TDX quote, but its host can debug the guest")
	default:
		r.Add(chain.KindEvidence, chain.OK, "an Intel platform has signed this TDX quote")
	}
	r.Add(chain.KindEvidence, chain.Unchecked, "%s", strings.Join(got.Unchecked, "; "))
	addField(r, "mrtd", got.MRTD[:])
	for i, register := range got.RTMRs {
		addField(r, fmt.Sprint("rtmr", i), register[:])
	}
	addField(r, "mrconfigid", got.MRConfigID[:])
	addField(r, "report_data", got.ReportData[:])
	addField(r, "tee_tcb_svn", got.Levels[:])
}
