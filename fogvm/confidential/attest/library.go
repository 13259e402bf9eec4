package attest

import (
	"errors"
	"fmt"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"
	"github.com/google/go-sev-guest/proto/sevsnp"
	"github.com/google/go-sev-guest/validate"
	"github.com/google/go-sev-guest/verify"
	"github.com/google/go-sev-guest/verify/trust"
)

// go-sev-guest skips each check whose option is unset. So every option is a row of a table, and a
// test removes each row.

// chainRule sets one option for the library's verification of chain and signature.
type chainRule struct {
	name string
	set  func(*verification, *verify.Options)
}

var chainRules = []chainRule{
	{"time", func(v *verification, o *verify.Options) { o.Now = v.time() }},
	// Only the certificate's family has a root, so the report cannot name another family.
	{"issuers", func(v *verification, o *verify.Options) {
		o.TrustedRoots = map[string][]*trust.AMDRootCerts{v.family: {{ProductLine: v.family, ProductCerts: v.issuers}}}
	}},
}

// offline stands in for the library's default getter, which asks AMD.
type offline struct{}

func (offline) Get(string) ([]byte, error) { return nil, errors.New("verification is offline") }

func (v *verification) attestation() *sevsnp.Attestation {
	return &sevsnp.Attestation{Report: v.report, CertificateChain: &sevsnp.CertificateChain{VcekCert: v.vcek.Raw}}
}

func (v *verification) verifySignature() error {
	options := &verify.Options{DisableCertFetching: true, Getter: offline{}}
	for _, rule := range v.chainRules {
		rule.set(v, options)
	}
	err := verify.SnpAttestation(v.attestation(), options)
	if err == nil {
		return nil
	}
	// The library's message for this case names no reason.
	if cpu := v.report.Cpuid1EaxFms; cpu != 0 && kds.ProductLineFromFms(cpu) != v.family {
		family, model, _ := abi.FmsFromCpuid1Eax(cpu)
		return fmt.Errorf("the report's processor (family %#x, model %#x) is not a known %s, which its certificate names", family, model, v.family)
	}
	return fmt.Errorf("the report's signature or its certificates do not verify: %w", err)
}

// fieldRule tightens the options for the library's validation of a report's fields.
type fieldRule struct {
	name    string
	set     func(*verification, *validate.Options)
	problem func(*verification) string
}

func say(problem string) func(*verification) string {
	return func(*verification) string { return problem }
}

var fieldRules = []fieldRule{
	{"debug", func(_ *verification, o *validate.Options) { o.GuestPolicy.Debug = false },
		say("the guest was launched in debug mode, so its host can read its memory")},
	{"migration agent", func(_ *verification, o *validate.Options) { o.GuestPolicy.MigrateMA = false },
		say("the guest allows a migration agent, which can export its memory")},
	{"CXL", func(_ *verification, o *validate.Options) { o.GuestPolicy.CXLAllowed = false },
		say("the guest allows memory on CXL devices")},
	{"VMPL", func(_ *verification, o *validate.Options) { o.VMPL = new(int) },
		say("the report was not requested at the guest's highest privilege level (VMPL 0)")},
	{"reported levels", func(v *verification, o *validate.Options) { o.MinimumTCB = v.lowestLevels().parts() },
		func(v *verification) string {
			return fmt.Sprintf("the host's firmware is too old: it has %v, and needs %v", levelsOf(v.report.ReportedTcb), v.lowestLevels())
		}},
	{"launch levels", func(v *verification, o *validate.Options) { o.MinimumLaunchTCB = v.lowestLevels().parts() },
		func(v *verification) string {
			return fmt.Sprintf("the guest was launched on firmware that is too old: it had %v, and needs %v", levelsOf(v.report.LaunchTcb), v.lowestLevels())
		}},
	{"measurement", func(v *verification, o *validate.Options) { o.Measurement = v.want.Measurement[:] },
		say("the measurement is not the expected one: the guest has another firmware, kernel, initramfs, command line or number of processors")},
	{"host data", func(v *verification, o *validate.Options) { o.HostData = v.want.HostData[:] },
		say("the host data is not the expected one: the guest was launched for something else")},
	{"report data", func(v *verification, o *validate.Options) { o.ReportData = v.want.ReportData[:] },
		say("the report data is not the expected one: the report belongs to another key")},
}

// validateFields starts with options that allow everything, and tightens them one by one, so that
// the error can name the rule. Whatever the options, the library requires that the current levels
// are at least the reported and the committed ones.
func (v *verification) validateFields() error {
	options := &validate.Options{
		GuestPolicy: abi.SnpPolicy{SMT: true, Debug: true, MigrateMA: true, CXLAllowed: true},
		// A host may try newer firmware. The committed levels, to which it can return, are checked too.
		PermitProvisionalFirmware: true,
	}
	if err := validate.SnpAttestation(v.attestation(), options); err != nil {
		return fmt.Errorf("the report's firmware versions contradict each other: %w", err)
	}
	for _, rule := range v.fieldRules {
		rule.set(v, options)
		if validate.SnpAttestation(v.attestation(), options) != nil {
			return errors.New(rule.problem(v))
		}
	}
	return nil
}
