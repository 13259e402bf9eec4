package attest_test

import (
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/verify/trust"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

const (
	day        = 24 * time.Hour
	oneSNPStep = 1 << 48 // in a TCB version
)

var (
	// The machine's clock is always before this time.
	judgedAt = time.Date(3000, 1, 1, 0, 0, 0, 0, time.UTC)
	lowest   = attest.Levels{Boot: 10, TEE: 1, SNP: 20, Microcode: 80}
	expected = attest.Expected{Measurement: [48]byte{1}, HostData: [32]byte{2}, ReportData: [64]byte{3}}
)

// trial is good evidence with its conditions, which a case then changes.
type trial struct {
	chip       *simulated.Processor
	evidence   attest.Evidence
	conditions attest.Conditions
	want       attest.Expected
	ask, ark   *x509.Certificate // stand in for AMD's, if set
}

func newTrial(chip *simulated.Processor) *trial {
	return &trial{chip: chip, evidence: must(chip.Attest(expected)), want: expected, conditions: attest.Conditions{
		Firmware: map[string]attest.Levels{"Genoa": lowest}, Time: judgedAt.Unix(), Roots: [][]byte{chip.Root()},
	}}
}

func newChip() *simulated.Processor {
	return must(simulated.New(simulated.Options{Unmarked: true, Levels: &lowest}))
}

func (t *trial) verifyWithout(check string) error {
	return attest.VerifyWithout(check, t.ask, t.ark, t.evidence, t.conditions, t.want)
}

func (t *trial) use(chip *simulated.Processor) {
	t.chip, t.evidence = chip, must(chip.Attest(expected))
}

func (t *trial) sign(change func(*simulated.Report)) {
	t.evidence = must(t.chip.AttestWith(expected, change))
}

func (t *trial) addList(until time.Time, revoke bool) {
	t.conditions.RevocationLists = append(t.conditions.RevocationLists, must(t.chip.RevocationList(until.Add(-7*day), until, revoke)))
}

// pretendAMD makes the chip's root AMD's, and a stranger's signing key the known one.
func (t *trial) pretendAMD() {
	t.conditions.Roots = nil
	t.ask = must(x509.ParseCertificate(must(newChip().Attest(expected)).Certificates[1]))
	t.ark = must(x509.ParseCertificate(t.chip.Root()))
}

func signed(change func(*simulated.Report)) func(*trial) { return func(t *trial) { t.sign(change) } }

func chipWith(o simulated.Options) func(*trial) {
	return func(t *trial) { t.use(must(t.chip.NewChip(o))) }
}

func otherRoot(o simulated.Options) func(*trial) {
	return func(t *trial) {
		t.use(must(simulated.New(o)))
		t.conditions.Roots = [][]byte{t.chip.Root()}
	}
}

func needs(l attest.Levels) func(*trial) {
	return func(t *trial) { t.conditions.Firmware["Genoa"] = l }
}

func setLevels(r *simulated.Report, tcb uint64) {
	r.ReportedTcb, r.CurrentTcb, r.CommittedTcb, r.LaunchTcb = tcb, tcb, tcb, tcb
}

// hideCertificate signs with the key of old firmware, and hides that key's certificate in the
// signature of a certificate for new firmware.
func hideCertificate(t *trial) {
	var claimed *simulated.Report
	t.sign(func(r *simulated.Report) { claimed = r })
	var outer struct {
		Body, Algorithm asn1.RawValue
		Signature       asn1.BitString
	}
	must(asn1.Unmarshal(t.evidence.Certificates[0], &outer))
	t.use(must(t.chip.NewChip(simulated.Options{Levels: &attest.Levels{}})))
	t.sign(func(r *simulated.Report) { r.ChipId = claimed.ChipId; setLevels(r, claimed.ReportedTcb) })
	hidden := append([]byte("\n"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: t.evidence.Certificates[0]})...)
	outer.Signature = asn1.BitString{Bytes: hidden, BitLength: 8 * len(hidden)}
	t.evidence.Certificates[0] = must(asn1.Marshal(outer))
}

// badCases each have one flaw. If a case names a check, only that check refuses it.
var badCases = []struct {
	name, check, message string
	spoil                func(*trial)
}{
	{"simulated evidence", "simulated", "simulated processor", func(t *trial) {
		t.use(must(simulated.New(simulated.Options{})))
		t.conditions.Roots = nil
	}},
	{"simulated evidence under a listed root", "simulated", "simulated processor", otherRoot(simulated.Options{})},
	{"Turin", "readable family", "cannot be verified yet", func(t *trial) {
		otherRoot(simulated.Options{Unmarked: true, Family: "Turin"})(t)
		t.conditions.Firmware["Turin"] = lowest
	}},
	{"a hidden certificate", "one certificate", "hidden", hideCertificate},
	{"a self-made root", "AMD's root", "not AMD's", func(t *trial) { t.conditions.Roots = nil; t.addList(judgedAt, false) }},
	{"a self-made root without the mark", "", "not AMD's", func(t *trial) { t.conditions.Roots, t.conditions.Simulated = nil, true }},
	{"another root", "accepted root", "not among the accepted ones", func(t *trial) { t.use(newChip()) }},
	{"an unknown signing key", "known signing key", "not the known one", (*trial).pretendAMD},
	{"a forged list", "list's signature", "not signed by the root", func(t *trial) {
		t.addList(judgedAt, false)
		list := t.conditions.RevocationLists[0]
		list[len(list)-1] ^= 1
	}},
	{"a revoked signing key", "revoked", "revoked", func(t *trial) { t.addList(judgedAt, true) }},
	{"revoked in an older list", "revoked", "revoked", func(t *trial) { t.addList(judgedAt, false); t.addList(judgedAt.Add(-day), true) }},
	{"an old list", "list's age", "out of date", func(t *trial) { t.addList(judgedAt.Add(-time.Second), false) }},
	{"a malformed list", "", "list 1 is malformed", func(t *trial) { t.conditions.RevocationLists = [][]byte{{1}} }},

	{"a trailing byte", "size", "1185 bytes", func(t *trial) { t.evidence.Report = append(t.evidence.Report, 0) }},
	{"a short report", "", "1183 bytes", func(t *trial) { t.evidence.Report = t.evidence.Report[:1183] }},
	{"a bit that the library drops", "every bit", "reserved bits", func(t *trial) { t.evidence.Report[0x18a] ^= 0x10 }},
	{"a masked key", "signing key", "VCEK", signed(func(r *simulated.Report) { r.SignerInfo = 2 })},
	{"a provider's key (VLEK)", "", "VCEK", signed(func(r *simulated.Report) { r.SignerInfo = 1 << 2 })},
	{"no key", "", "VCEK", signed(func(r *simulated.Report) { r.SignerInfo = 7 << 2 })},
	{"a changed report", "signature", "do not verify", func(t *trial) { t.evidence.Report[0x10] ^= 1 }},
	{"an unknown version", "signature", "do not verify", signed(func(r *simulated.Report) { r.Version = 6 })},
	{"a stranger's chip under the root", "signature", "do not verify", func(t *trial) {
		root := t.chip.Root()
		t.use(newChip())
		t.evidence.Certificates[2] = root
	}},
	{"a self-made chip under AMD's chain", "signature", "do not verify", func(t *trial) {
		amd := trust.DefaultRootCerts["Genoa"].ProductCerts
		t.conditions.Roots, t.evidence.Certificates[1], t.evidence.Certificates[2] = nil, amd.Ask.Raw, amd.Ark.Raw
	}},
	{"a self-made chip alone", "signature", "do not verify", func(t *trial) {
		t.conditions.Roots, t.evidence.Certificates = nil, t.evidence.Certificates[:1]
	}},
	{"a report of another family", "signature", "not a known Genoa", signed(func(r *simulated.Report) { r.Cpuid1EaxFms = abi.FmsToCpuid1Eax(0x19, 1, 1) })},
	{"an expired certificate", "time", "expired", chipWith(simulated.Options{NotAfter: judgedAt.Add(-time.Second)})},
	{"no certificate", "", "0 certificates", func(t *trial) { t.evidence.Certificates = nil }},
	{"half a chain", "", "2 certificates", func(t *trial) { t.evidence.Certificates = t.evidence.Certificates[:2] }},
	{"a chain in the wrong order", "", "not the VCEK", func(t *trial) { slices.Reverse(t.evidence.Certificates) }},
	{"a byte after a certificate", "", "malformed", func(t *trial) { t.evidence.Certificates[1] = append(t.evidence.Certificates[1], 0) }},
	{"a huge certificate", "", "too large", func(t *trial) { t.evidence.Certificates[0] = make([]byte, 4097) }},
	{"a masked chip ID", "chip's ID", "masked", signed(func(r *simulated.Report) { clear(r.ChipId) })},
	{"another chip's ID", "", "chip ID", signed(func(r *simulated.Report) { r.ChipId[0] ^= 1 })},
	{"levels above the certificate's", "", "not those of the certificate", signed(func(r *simulated.Report) { setLevels(r, r.ReportedTcb+oneSNPStep) })},
	{"the oldest key claims the highest levels", "certified levels", "not those of the certificate", func(t *trial) {
		chipWith(simulated.Options{Levels: &attest.Levels{}})(t)
		t.sign(func(r *simulated.Report) { setLevels(r, 1<<64-1) })
	}},

	{"Milan", "listed family", "Milan are not allowed", otherRoot(simulated.Options{Unmarked: true, Family: "Milan"})},
	{"no family at all", "listed family", "Genoa are not allowed", func(t *trial) { t.conditions.Firmware = nil }},
	{"an unlisted chip", "listed chip", "not among the allowed", func(t *trial) { t.conditions.Chips = [][]byte{make([]byte, 64), nil} }},
	{"old current levels", "fields", "contradict", signed(func(r *simulated.Report) { r.CurrentTcb -= oneSNPStep })},
	{"old committed levels", "committed levels", "go back", signed(func(r *simulated.Report) { r.CommittedTcb -= oneSNPStep })},
	{"old levels at launch", "launch levels", "launched on firmware", signed(func(r *simulated.Report) { r.LaunchTcb -= oneSNPStep })},
	{"old reported levels", "reported levels", "firmware is too old", func(t *trial) {
		chipWith(simulated.Options{Levels: &attest.Levels{Boot: 10, TEE: 1, SNP: 19, Microcode: 80}})(t)
		t.sign(func(r *simulated.Report) {
			old := r.ReportedTcb
			setLevels(r, old+oneSNPStep)
			r.ReportedTcb = old
		})
	}},
	{"an old boot loader", "", "too old", needs(attest.Levels{Boot: 11})},
	{"an old TEE", "", "too old", needs(attest.Levels{TEE: 2})},
	{"an old SNP", "", "too old", needs(attest.Levels{SNP: 21})},
	{"old microcode", "", "too old", needs(attest.Levels{Microcode: 81})},
	{"no alias check", "alias check", "alias check", signed(func(r *simulated.Report) { r.PlatformInfo = 0 })},
	{"SEV-TIO", "trusted I/O", "SEV-TIO", signed(func(r *simulated.Report) { r.PlatformInfo |= 1 << 7 })},
	{"debug", "debug", "debug", signed(func(r *simulated.Report) { r.Policy |= 1 << 19 })},
	{"a migration agent", "migration agent", "migration agent", signed(func(r *simulated.Report) { r.Policy |= 1 << 18 })},
	{"CXL", "CXL", "CXL", signed(func(r *simulated.Report) { r.Policy |= 1 << 21 })},
	{"VMPL 1", "VMPL", "VMPL 0", signed(func(r *simulated.Report) { r.Vmpl = 1 })},
	{"a report that the host requested", "VMPL", "VMPL 0", signed(func(r *simulated.Report) { r.Vmpl = 1<<32 - 1 })},
	{"another measurement", "measurement", "measurement", func(t *trial) { t.want.Measurement[47] ^= 1 }},
	{"an unset measurement", "measurement", "measurement", func(t *trial) { t.want.Measurement = [48]byte{} }},
	{"other host data", "host data", "host data", func(t *trial) { t.want.HostData[31] ^= 1 }},
	{"other report data", "report data", "report data", func(t *trial) { t.want.ReportData[63] ^= 1 }},
}

func TestBadEvidenceIsRefusedAndEachCheckIsNeeded(t *testing.T) {
	chip := newChip()
	needed := map[string]int{}
	for _, c := range badCases {
		trial := newTrial(chip)
		c.spoil(trial)
		_, err := attest.VerifySNP(trial.evidence, trial.conditions, trial.want)
		if trial.ark != nil {
			err = trial.verifyWithout("")
		}
		if err == nil || !strings.Contains(err.Error(), c.message) {
			t.Errorf("%s: got %v, want an error with %q", c.name, err, c.message)
		}
		if c.check == "" {
			continue
		}
		if err := trial.verifyWithout(c.check); err != nil {
			t.Errorf("%s: the mutant without %q still refuses it: %v", c.name, c.check, err)
		}
		needed[c.check]++
	}

	// Without our issuers, the library falls back to AMD's. Only AMD's own evidence can show that.
	e, conditions := recordedEvidence(), attest.Conditions{Time: recordedTime, Roots: [][]byte{chip.Root()}}
	e.Certificates = append(e.Certificates, newTrial(chip).evidence.Certificates[1:]...)
	if _, err := attest.InspectSNP(e, conditions); err != nil && attest.InspectWithout("issuers", e, conditions) == nil {
		needed["issuers"]++
	}

	names := attest.CheckNames()
	for _, name := range names {
		if needed[name] == 0 {
			t.Errorf("no case fails for the mutant without the check %q", name)
		}
	}
	if len(needed) != len(names) {
		t.Errorf("the cases name %d checks, but there are %d", len(needed), len(names))
	}
	t.Logf("%d mutants, %d bad cases", len(names), len(badCases))
}

func TestGoodEvidenceVerifies(t *testing.T) {
	chip := newChip()
	for name, change := range map[string]func(*trial){
		"exactly the lowest levels":    func(*trial) {},
		"higher levels":                chipWith(simulated.Options{}),
		"a certificate issued later":   chipWith(simulated.Options{NotBefore: judgedAt.Add(400 * day)}),
		"conditions without a time":    func(t *trial) { t.conditions.Time = 0 },
		"a listed chip":                func(t *trial) { t.conditions.Chips = [][]byte{{1}, chip.Facts().Chip} },
		"newer firmware on trial":      signed(func(r *simulated.Report) { r.CurrentTcb += oneSNPStep; r.CurrentBuild++ }),
		"other features of a platform": signed(func(r *simulated.Report) { r.PlatformInfo = 0x7f }),
		"an old and a current list":    func(t *trial) { t.addList(judgedAt.Add(-day), false); t.addList(judgedAt, false) },
		"a list issued later":          func(t *trial) { t.addList(judgedAt.Add(30*day), false) },
		"a list of another root": func(t *trial) {
			t.conditions.RevocationLists = [][]byte{must(newChip().RevocationList(judgedAt.Add(-2*day), judgedAt.Add(-day), true))}
		},
		"real, where simulated is allowed": func(t *trial) { t.conditions.Simulated = true },
		"simulated, where it is allowed":   func(t *trial) { t.use(must(simulated.New(simulated.Options{}))); t.conditions.Simulated = true },
		"Milan, where it is listed": func(t *trial) {
			otherRoot(simulated.Options{Unmarked: true, Family: "Milan"})(t)
			t.conditions.Firmware["Milan"] = lowest
		},
	} {
		trial := newTrial(chip)
		change(trial)
		facts, err := attest.VerifySNP(trial.evidence, trial.conditions, trial.want)
		if err != nil || !reflect.DeepEqual(facts, trial.chip.Facts()) || facts.Simulated != attest.IsSimulated(trial.evidence) {
			t.Errorf("%s: got %+v, %v", name, facts, err)
		}
	}
}

func TestNewSigningKeyOfAMDIsAcceptedWithAList(t *testing.T) {
	trial := newTrial(newChip())
	trial.pretendAMD()
	trial.addList(judgedAt, false)
	if err := trial.verifyWithout(""); err != nil {
		t.Error(err)
	}
}

func TestFieldsOfAnUnverifiedReport(t *testing.T) {
	chip := newChip()
	report := must(chip.Attest(expected)).Report
	if must(attest.HostDataOf(report)) != expected.HostData || must(attest.ReportDataOf(report)) != expected.ReportData {
		t.Error("the report has other data than it was made with")
	}
	if got := must(attest.SignerOf(report)); !reflect.DeepEqual(got, chip.Facts()) {
		t.Errorf("got the signer %+v", got)
	}
	for _, bad := range [][]byte{nil, report[:100], append(report, 0), make([]byte, attest.ReportSize)} {
		_, err1 := attest.HostDataOf(bad)
		_, err2 := attest.ReportDataOf(bad)
		if err1 == nil || err2 == nil {
			t.Errorf("a bad report of %d bytes: %v, %v", len(bad), err1, err2)
		}
	}
}

func TestCertificatesVerifyWithoutAReport(t *testing.T) {
	trial := newTrial(newChip())
	chain := trial.evidence.Certificates
	if facts, err := attest.VerifyCertificates(chain, trial.conditions); err != nil || !reflect.DeepEqual(facts, trial.chip.Facts()) {
		t.Errorf("got %+v, %v", facts, err)
	}
	if _, err := attest.VerifyCertificates(chain, attest.Conditions{}); err == nil {
		t.Error("a self-made root was accepted")
	}
	chain[0][len(chain[0])-1] ^= 1
	if _, err := attest.VerifyCertificates(chain, trial.conditions); err == nil {
		t.Error("a changed certificate was accepted")
	}
}
