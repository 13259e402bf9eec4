package recorded

import (
	"encoding/pem"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/proto/sevsnp"
	amd "github.com/google/go-sev-guest/verify/testdata"
	"github.com/google/go-sev-guest/verify/trust"
	intel "github.com/google/go-tdx-guest/testing/testdata"

	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/fogvm/confidential/attest"
)

var then = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestRecordedEvidenceShowsItsVerdictAndFields(t *testing.T) {
	asPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: amd.VcekBytes})
	table := abi.CertsFromProto(&sevsnp.CertificateChain{VcekCert: amd.VcekBytes}).Marshal()
	for name, tc := range map[string]struct {
		data        []byte
		verdict     chain.Verdict
		text, field string
	}{
		"DER":               {slices.Concat(amd.AttestationBytes, amd.VcekBytes), chain.Unprotected, "debug mode", "measurement"},
		"PEM, in any order": {slices.Concat(amd.AttestationBytes, trust.AskArkMilanVcekBytes, asPEM), chain.Unprotected, "Milan", "host_data"},
		"extended report":   {slices.Concat(amd.AttestationBytes, table), chain.Unprotected, "Milan", "chip_id"},
		"TDX":               {intel.RawQuote, chain.OK, "Intel", "rtmr3"},
	} {
		r, err := Check(tc.data, then)
		if !Is(tc.data) || err != nil || r.Links[0].Verdict != tc.verdict || !strings.Contains(r.Links[0].Text, tc.text) || r.Fields[tc.field] == "" {
			t.Errorf("%s: %+v, %v", name, r, err)
		}
		changed := slices.Clone(tc.data)
		changed[0x90] ^= 1
		if r, err := Check(changed, then); err != nil || r.Holds() || len(r.Fields) > 0 {
			t.Errorf("%s with a changed bit: %+v, %v", name, r, err)
		}
	}
	if _, err := Check(amd.AttestationBytes, then); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("a report alone: %v", err)
	}
}

func FuzzCertificates(f *testing.F) {
	f.Add(amd.VcekBytes)
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := Check(slices.Concat(make([]byte, attest.ReportSize), data), then); err == nil && r.Holds() {
			t.Errorf("a report of zeros holds: %+v", r)
		}
	})
}
