package attest

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"
	"github.com/google/go-sev-guest/proto/sevsnp"
	"github.com/google/go-sev-guest/verify/trust"
)

// VerifySNP checks that a processor which the conditions trust has signed the report, that the host
// cannot look into the guest, and that the report has the expected values.
func VerifySNP(e Evidence, p Conditions, want Expected) (Facts, error) {
	return newVerification(p, want).verify(e)
}

// Recorded is the content of a genuine report.
type Recorded struct {
	Facts
	Expected
	Debug          bool // the host can read the guest's memory
	MigrationAgent bool // another guest can export the guest's memory
	AliasChecked   bool // the firmware has made sure that no memory has two addresses
	VMPL           int  // the privilege level that asked for the report; 0 is the highest
}

// InspectSNP checks only that a report is genuine, and returns its content. It ignores the conditions'
// Firmware and Chips, and accepts guests that hide nothing. Never give away a secret on its word.
func InspectSNP(e Evidence, p Conditions) (Recorded, error) {
	v := newVerification(p, Expected{})
	v.checks = slices.Concat(chainChecks, reportChecks)
	facts, err := v.verify(e)
	if err != nil {
		return Recorded{}, err
	}
	r := v.report
	guest, err := abi.ParseSnpPolicy(r.Policy)
	if err != nil {
		return Recorded{}, fmt.Errorf("the report is malformed: %w", err)
	}
	return Recorded{
		Facts:    facts,
		Expected: Expected{[48]byte(r.Measurement), [32]byte(r.HostData), [64]byte(r.ReportData)},
		Debug:    guest.Debug, MigrationAgent: guest.MigrateMA,
		AliasChecked: r.PlatformInfo&platformAliasChecked != 0, VMPL: int(r.Vmpl),
	}, nil
}

// VerifyCertificates checks the certificates of an Evidence without a report, and returns whom they
// name. It ignores the conditions' Firmware and Chips.
func VerifyCertificates(certificates [][]byte, p Conditions) (Facts, error) {
	v := newVerification(p, Expected{})
	v.checks = chainChecks
	if err := v.loadCertificates(certificates); err != nil {
		return Facts{}, err
	}
	facts, err := v.runChecks()
	if err != nil {
		return Facts{}, err
	}
	if _, err := v.vcek.Verify(*v.issuers.X509Options(v.time(), abi.VcekReportSigner)); err != nil {
		return Facts{}, fmt.Errorf("the chip's certificate does not verify: %w", err)
	}
	return facts, nil
}

// verification is the state of one verdict. Its tables are fields, so that tests can remove each
// row in turn.
type verification struct {
	checks     []check
	chainRules []chainRule
	fieldRules []fieldRule
	amd        map[string]*trust.AMDRootCerts // built into the library; read only

	conditions Conditions
	want       Expected

	raw        []byte
	report     *sevsnp.Report
	vcek       *x509.Certificate
	extensions *kds.Extensions
	issuers    *trust.ProductCerts
	family     string
	lists      []*x509.RevocationList // those that name the evidence's root
}

func newVerification(p Conditions, want Expected) *verification {
	return &verification{
		checks: slices.Concat(chainChecks, reportChecks, conditionChecks), chainRules: chainRules, fieldRules: fieldRules,
		amd: trust.DefaultRootCerts, conditions: p, want: want,
	}
}

func (v *verification) verify(e Evidence) (Facts, error) {
	var err error
	v.raw = e.Report
	if v.report, err = parseReport(e.Report); err != nil {
		return Facts{}, err
	}
	if err := v.loadCertificates(e.Certificates); err != nil {
		return Facts{}, err
	}
	return v.runChecks()
}

func (v *verification) runChecks() (Facts, error) {
	for _, c := range v.checks {
		if err := c.run(v); err != nil {
			return Facts{}, err
		}
	}
	return Facts{
		Simulated: isMarked(v.vcek), Family: v.family,
		Chip: slices.Clone(v.extensions.HWID), Levels: levelsOf(uint64(v.extensions.TCBVersion)),
	}, nil
}

// loadCertificates parses the chain and its revocation lists. It trusts nothing yet.
func (v *verification) loadCertificates(certificates [][]byte) error {
	if n := len(certificates); n != 1 && n != 3 {
		return fmt.Errorf("the evidence has %d certificates; it needs the chip's, and may add AMD's two", n)
	}
	chain := make([]*x509.Certificate, len(certificates))
	var err error
	for i, der := range certificates {
		if chain[i], err = parseCertificate(der); err != nil {
			return fmt.Errorf("certificate %d of the evidence is malformed: %w", i+1, err)
		}
	}
	v.vcek = chain[0]
	v.family = strings.TrimPrefix(v.vcek.Issuer.CommonName, "SEV-")
	if v.extensions, err = kds.VcekCertificateExtensions(v.vcek); err != nil {
		return fmt.Errorf("the first certificate is not the VCEK of a Genoa or Milan chip: %w", err)
	}
	switch builtIn := v.amd[v.family]; {
	case len(chain) == 3:
		v.issuers = &trust.ProductCerts{Ask: chain[1], Ark: chain[2]}
	case builtIn != nil:
		v.issuers = builtIn.ProductCerts
	default:
		return fmt.Errorf("the chip's certificate has the unknown issuer %q", v.vcek.Issuer.CommonName)
	}
	for i, der := range v.conditions.RevocationLists {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return fmt.Errorf("revocation list %d is malformed: %w", i+1, err)
		}
		if list.Issuer.String() == v.issuers.Ark.Subject.String() {
			v.lists = append(v.lists, list)
		}
	}
	return nil
}

// time returns when the chain is judged. AMD issues a chip's certificate on request, so it is often
// younger than the conditions. The certificate's own date is signed, and can only move the time forward.
func (v *verification) time() time.Time {
	if at := time.Unix(v.conditions.Time, 0); at.After(v.vcek.NotBefore) {
		return at
	}
	return v.vcek.NotBefore
}
