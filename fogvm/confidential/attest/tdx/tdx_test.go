package tdx

import (
	"bytes"
	"net/url"
	"slices"
	"strings"
	"testing"

	intel "github.com/google/go-tdx-guest/testing"
	"github.com/google/go-tdx-guest/testing/testdata"
)

var then = Options{Time: 1688173200} // 1 July 2023

func TestEachCheckIsNeeded(t *testing.T) {
	good, err := Inspect(testdata.RawQuote, then)
	if _, err2 := Verify(testdata.RawQuote, then, good.Expected); err != nil || err2 != nil || len(good.Unchecked) != 4 {
		t.Fatalf("got %+v, %v, %v", good, err, err2)
	}
	// In the order of the checks. Nobody can sign a changed quote, so each flaw is put in after parsing.
	flaws := []func(*verification){
		func(v *verification) { v.pinned = "another" },
		func(v *verification) { v.Time *= 2 },
		func(v *verification) { v.enclave.MrSigner[0] ^= 1 },
		func(v *verification) { v.enclave.Attributes[0] |= 2 },
		func(v *verification) { v.debug = true },
		func(v *verification) { v.want.MRTD[47] ^= 1 },
		func(v *verification) { v.want.MRConfigID[47] ^= 1 },
		func(v *verification) { v.want.RTMRs[3][47] ^= 1 },
		func(v *verification) { v.want.ReportData[63] ^= 1 },
	}
	all := slices.Concat(genuineChecks, expectedChecks)
	for i, c := range all {
		spoil := []check{{run: func(v *verification) error { flaws[i](v); return nil }}}
		_, with := run(slices.Concat(all[:i], spoil, all[i:]), intelRoot, testdata.RawQuote, then, good.Expected)
		_, without := run(slices.Concat(all[:i], spoil, all[i+1:]), intelRoot, testdata.RawQuote, then, good.Expected)
		if with == nil || !strings.Contains(with.Error(), c.name) || without != nil {
			t.Errorf("%q: with the check %v, without it %v", c.name, with, without)
		}
	}
}

func TestChangedQuotesFail(t *testing.T) {
	quote := bytes.Clone(testdata.RawQuote)
	for i := 0; i < bytes.Index(quote, []byte("-----BEGIN")); i += 2 { // no field is shorter than two bytes
		quote[i] ^= 1
		if _, err := Inspect(quote, then); err == nil || i == 0 && !strings.Contains(err.Error(), "version 5") {
			t.Errorf("byte %#x: %v", i, err)
		}
		quote[i] ^= 1
	}
	quote[168] |= 1
	if v, err := parseQuote(quote); err != nil || !v.debug {
		t.Errorf("the debug bit was not read: %v", err)
	}
}

// The recorded platform is older than every level in its collateral, and that is checked last.
func TestCollateralShowsAnOldPlatform(t *testing.T) {
	signing, _ := url.QueryUnescape(intel.TcbInfoHeader["Tcb-Info-Issuer-Chain"][0])
	lists, _ := url.QueryUnescape(intel.PckCrlHeader["Sgx-Pck-Crl-Issuer-Chain"][0])
	info := string(testdata.TcbInfoBody)
	zeros := "[" + strings.Repeat(`{"svn":0},`, 15) + `{"svn":0}]`
	unsigned := `,"TCBINFO":{"tcbLevels":[{"tcb":{"pcesvn":0,"sgxtcbcomponents":` + zeros + `,"tdxtcbcomponents":` + zeros + `},"tcbStatus":"UpToDate"}]},"signature"`
	for _, c := range []struct {
		info, message string
		list          []byte
	}{
		{info, "no matching TCB level", testdata.PckCrlBody},
		{strings.Replace(info, `,"signature"`, unsigned, 1), "no matching TCB level", testdata.PckCrlBody},
		{strings.ReplaceAll(info, `"svn":5`, `"svn":0`), "could not verify response body", testdata.PckCrlBody},
		{info, "PCK CRL verification failed", testdata.RootCrlBody},
	} {
		_, err := Inspect(testdata.RawQuote, Options{then.Time, &Collateral{
			[]byte(c.info), testdata.QeIdentityBody, []byte(signing), c.list, testdata.RootCrlBody, []byte(lists)}})
		if err == nil || !strings.Contains(err.Error(), c.message) {
			t.Errorf("got %v, want an error with %q", err, c.message)
		}
	}
}

func FuzzQuote(f *testing.F) {
	f.Add(testdata.RawQuote)
	f.Fuzz(func(t *testing.T, quote []byte) {
		if _, err := Inspect(quote, then); err == nil && !bytes.HasPrefix(quote, testdata.RawQuote[:632]) {
			t.Error("a changed quote was accepted")
		}
	})
}
