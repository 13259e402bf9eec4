package attest_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-sev-guest/verify/testdata"

	"github.com/formthefog/formation/fogvm/confidential/attest"
)

const recordedTime = 1767225600 // 1 January 2026

// recordedEvidence returns the report of a real Milan that comes with go-sev-guest.
func recordedEvidence() attest.Evidence {
	return attest.Evidence{Report: bytes.Clone(testdata.AttestationBytes), Certificates: [][]byte{bytes.Clone(testdata.VcekBytes)}}
}

func TestRecordedReportIsGenuineButNotGoodEnough(t *testing.T) {
	e := recordedEvidence()
	got, err := attest.InspectSNP(e, attest.Conditions{Time: recordedTime})
	if err != nil || got.Simulated || got.Family != "Milan" || got.Levels != (attest.Levels{Boot: 2, SNP: 5, Microcode: 68}) ||
		got.ReportData != [64]byte{1, 2, 3, 4, 5} || got.Measurement[0] != 0xb0 || !got.Debug || got.AliasChecked || got.MigrationAgent {
		t.Fatalf("got %+v, %v", got, err)
	}
	for message, conditions := range map[string]attest.Conditions{
		"Milan are not allowed":       {Time: recordedTime, Firmware: attest.DefaultFirmware()},
		"debug":                       {Time: recordedTime, Firmware: map[string]attest.Levels{"Milan": {}}},
		"expired":                     {Time: judgedAt.Unix()},
		"not among the accepted ones": {Time: recordedTime, Roots: [][]byte{newChip().Root()}},
	} {
		if _, err := attest.VerifySNP(e, conditions, got.Expected); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("got %v, want an error with %q", err, message)
		}
	}
}

// refuseEachChange flips one bit in every step-th byte of b, which belongs to the evidence.
func refuseEachChange(t *testing.T, b []byte, step int, verify func() error) {
	t.Helper()
	for i := 0; i < len(b); i += step {
		bit := byte(1) << (i / step % 8)
		b[i] ^= bit
		if verify() == nil {
			t.Errorf("accepted with the byte at %#x changed", i)
		}
		b[i] ^= bit
	}
}

func TestChangedRecordedEvidenceFails(t *testing.T) {
	e := recordedEvidence()
	inspect := func() error {
		_, err := attest.InspectSNP(e, attest.Conditions{Time: recordedTime})
		return err
	}
	refuseEachChange(t, e.Report, 1, inspect)
	refuseEachChange(t, e.Certificates[0], 7, inspect)
	if err := inspect(); err != nil {
		t.Error(err)
	}
}

func FuzzEvidence(f *testing.F) {
	e := recordedEvidence()
	f.Add(e.Report, e.Certificates[0])
	f.Fuzz(func(t *testing.T, report, certificate []byte) {
		changed := attest.Evidence{Report: report, Certificates: [][]byte{certificate}}
		attest.IsSimulated(changed)
		if _, err := attest.SignerOf(report); err != nil && bytes.Equal(report, e.Report) {
			t.Error(err)
		}
		const signed = 0x2a0
		if _, err := attest.InspectSNP(changed, attest.Conditions{Time: recordedTime}); err == nil && !bytes.Equal(report[:signed], e.Report[:signed]) {
			t.Error("a changed report was accepted")
		}
	})
}

// vector returns a file of other projects' test data, from the folder in FORMATION_VECTORS:
//
//	github.com/virtee/sev-snp-measure  tests/test_guest.py, tests/fixtures/ovmf_*_suffix.bin
//	github.com/Dstack-TEE/dstack       sev_snp_attestation.bin and sev_snp_vcek.pem of dstack-attest/tests
func vector(t *testing.T, name string) []byte {
	t.Helper()
	dir := os.Getenv("FORMATION_VECTORS")
	if dir == "" {
		t.Skip("make check runs this test if FORMATION_VECTORS names a folder with the published vectors, which no package has")
	}
	b, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestMeasurementEqualsPublishedVectors(t *testing.T) {
	firmware := must(attest.ParseFirmware(vector(t, "ovmf_AmdSev_suffix.bin")))
	// The calls for QEMU with our processor model and features, and an empty kernel and initramfs.
	call := regexp.MustCompile(`SEV_SNP,(\d+),vcpu_types.CPU_SIGS\["EPYC-v4"\],"tests/fixtures/ovmf_AmdSev_suffix.bin",` +
		`"/dev/null","/dev/null","([^"]*)",0x1(?:,snp_ovmf_hash_str=ovmf_hash)?\)self.assertEqual\(ld.hex\(\),'(\w+)''(\w+)'`)
	rows := call.FindAllStringSubmatch(regexp.MustCompile(`\n\s*`).ReplaceAllString(string(vector(t, "test_guest.py")), ""), -1)
	if len(rows) < 4 {
		t.Fatalf("only %d vectors were found", len(rows))
	}
	for _, row := range rows {
		empty := sha256.Sum256(nil)
		got, err := attest.Boot{Firmware: firmware, Kernel: empty, Initramfs: empty, CommandLine: row[2], CPUs: must(strconv.Atoi(row[1]))}.Measurement()
		if err != nil || hex.EncodeToString(got[:]) != row[3]+row[4] {
			t.Errorf("%s processors, %q: got %x, %v", row[1], row[2], got, err)
		}
	}
	t.Logf("%d vectors", len(rows))
	if _, err := attest.ParseFirmware(vector(t, "ovmf_OvmfX64_suffix.bin")); err == nil || !strings.Contains(err.Error(), "does not check kernel") {
		t.Errorf("ordinary OVMF: %v", err)
	}
}

func TestComputedMeasurementVerifiesOnRealHardware(t *testing.T) {
	file := vector(t, "sev_snp_attestation.bin")
	var config struct {
		Launch string `json:"sev_snp_measurement"`
	}
	var launch struct {
		Sections []struct {
			GPA, Size uint32
			Type      uint32 `json:"section_type"`
		} `json:"ovmf_sections"`
		CommandLine string `json:"base_cmdline"`
		Firmware    string `json:"ovmf_hash"`
		Kernel      string `json:"kernel_hash"`
		Initramfs   string `json:"initrd_hash"`
		Table       uint32 `json:"sev_hashes_table_gpa"`
		Reset       uint32 `json:"sev_es_reset_eip"`
		VCPUs       int
	}
	text := bytes.NewReader(file[bytes.Index(file, []byte(`{"os_image_hash`)):])
	if err := errors.Join(json.NewDecoder(text).Decode(&config), json.Unmarshal([]byte(config.Launch), &launch)); err != nil {
		t.Fatal(err)
	}
	boot := attest.Boot{
		Firmware: attest.Firmware{Digest: must(hex.DecodeString(launch.Firmware)), Table: launch.Table, Reset: launch.Reset},
		Kernel:   [32]byte(must(hex.DecodeString(launch.Kernel))), Initramfs: [32]byte(must(hex.DecodeString(launch.Initramfs))),
		CommandLine: launch.CommandLine, CPUs: launch.VCPUs,
	}
	for _, s := range launch.Sections {
		boot.Firmware.Sections = append(boot.Firmware.Sections, [3]uint32{s.GPA, s.Size, s.Type})
	}
	vcek, _ := pem.Decode(vector(t, "sev_snp_vcek.pem"))
	e := attest.Evidence{Report: file[4 : 4+attest.ReportSize], Certificates: [][]byte{vcek.Bytes}}
	want := attest.Expected{Measurement: must(boot.Measurement()), HostData: must(attest.HostDataOf(e.Report))}
	copy(want.ReportData[:], "attest-test-fixture-2026")
	// AMD issued the certificate half a year after the time of these conditions.
	conditions := attest.Conditions{Time: recordedTime, Firmware: map[string]attest.Levels{"Milan": {Boot: 4, SNP: 23, Microcode: 213}}}
	verify := func() error {
		_, err := attest.VerifySNP(e, conditions, want)
		return err
	}
	if err := verify(); err != nil {
		t.Fatal(err)
	}
	refuseEachChange(t, e.Report, 1, verify)
}
