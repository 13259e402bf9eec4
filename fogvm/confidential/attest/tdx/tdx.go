// Package tdx verifies quotes of Intel's TDX, without network and clock. Formation cannot launch a
// guest under TDX, and computes no measurement for one.
package tdx

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/google/go-tdx-guest/abi"
	pb "github.com/google/go-tdx-guest/proto/tdx"
	"github.com/google/go-tdx-guest/verify"
)

const (
	intelRoot      = "44a0196b2b99f889b8e149e95b807a350e7424964399e885a7cbb8ccfab674d3" // SHA-256 of the certificate
	quotingEnclave = "dc9e2a7c6f948f17474e34a7fc43ed030f7c1563f1babddf6340c82e0e54a8c5" // MRSIGNER
	maxQuote       = 64 << 10
)

// Expected are the values that a quote must have.
type Expected struct {
	MRTD, MRConfigID [48]byte
	RTMRs            [4][48]byte
	ReportData       [64]byte
}

// Collateral are the answers of Intel's certification service for a quote's platform.
type Collateral struct {
	TCBInfo, QEIdentity []byte // JSON
	SigningChain        []byte // PEM: the signer of both, then the root
	PCKList, RootList   []byte // revocation lists in DER
	PCKListChain        []byte // PEM: the issuer of PCKList, then the root
}

// Options say how a quote is judged.
type Options struct {
	Time       int64       // Unix seconds
	Collateral *Collateral // optional; with it, the platform must be up to date
}

// Recorded is the content of a genuine quote.
type Recorded struct {
	Expected
	Levels    [16]byte // TEE_TCB_SVN
	Debug     bool     // the host can look into the guest
	Unchecked []string // what the verdict does not cover, for the reader
}

// Verify checks that a quote is genuine, that debugging is off, and that it has the expected values.
func Verify(quote []byte, o Options, want Expected) (Recorded, error) {
	return run(slices.Concat(genuineChecks, expectedChecks), intelRoot, quote, o, want)
}

// Inspect checks only that a quote is genuine, and returns its content.
func Inspect(quote []byte, o Options) (Recorded, error) {
	return run(genuineChecks, intelRoot, quote, o, Expected{})
}

type verification struct {
	Options
	quote     *pb.QuoteV4
	enclave   *pb.EnclaveReport
	root      *x509.Certificate
	pinned    string
	got, want Expected
	debug     bool
}

type check struct {
	name string
	run  func(*verification) error
}

func require(problem string, ok func(*verification) bool) check {
	return check{problem, func(v *verification) error {
		if !ok(v) {
			return errors.New(problem)
		}
		return nil
	}}
}

var genuineChecks = []check{
	require("the root certificate is not Intel's", func(v *verification) bool { return fmt.Sprintf("%x", sha256.Sum256(v.root.Raw)) == v.pinned }),
	{"do not verify", (*verification).verifySignatures},
	// Without collateral, the library would believe any enclave that the host has started.
	require("the quote was not made by Intel's quoting enclave", func(v *verification) bool {
		return fmt.Sprintf("%x", v.enclave.MrSigner) == quotingEnclave && v.enclave.IsvProdId == 2
	}),
	require("the quoting enclave can be debugged", func(v *verification) bool { return v.enclave.Attributes[0]&2 == 0 }),
}

var expectedChecks = []check{
	require("the guest was launched in debug mode", func(v *verification) bool { return !v.debug }),
	require("MRTD is not the expected one", func(v *verification) bool { return v.got.MRTD == v.want.MRTD }),
	require("MRCONFIGID is not the expected one", func(v *verification) bool { return v.got.MRConfigID == v.want.MRConfigID }),
	require("an RTMR is not the expected one", func(v *verification) bool { return v.got.RTMRs == v.want.RTMRs }),
	require("the report data is not the expected one", func(v *verification) bool { return v.got.ReportData == v.want.ReportData }),
}

func run(checks []check, pinned string, quote []byte, o Options, want Expected) (r Recorded, err error) {
	defer func() { // the library trusts the lengths in a quote
		if p := recover(); p != nil {
			r, err = Recorded{}, fmt.Errorf("the quote is malformed: %v", p)
		}
	}()
	v, err := parseQuote(quote)
	if err != nil {
		return Recorded{}, err
	}
	v.Options, v.pinned, v.want = o, pinned, want
	for _, c := range checks {
		if err := c.run(v); err != nil {
			return Recorded{}, err
		}
	}
	r = Recorded{Expected: v.got, Levels: [16]byte(v.quote.TdQuoteBody.TeeTcbSvn), Debug: v.debug,
		Unchecked: []string{"which programs the measurements stand for", "the guest's attributes other than debugging"}}
	if o.Collateral == nil {
		r.Unchecked = append(r.Unchecked, "whether firmware, TDX module and quoting enclave are up to date", "whether Intel has revoked a certificate")
	}
	return r, nil
}

// parseQuote ignores bytes after the quote, because quotes come in padded buffers.
func parseQuote(raw []byte) (*verification, error) {
	if len(raw) < 2 || len(raw) > maxQuote {
		return nil, fmt.Errorf("a TDX quote cannot have %d bytes", len(raw))
	}
	if version := binary.LittleEndian.Uint16(raw); version != 4 {
		return nil, fmt.Errorf("TDX quotes of version %d cannot be verified, only those of version 4", version)
	}
	parsed, err := abi.QuoteToProto(raw)
	if err != nil {
		return nil, fmt.Errorf("the quote is malformed: %w", err)
	}
	quote := parsed.(*pb.QuoteV4)
	body, signer := quote.TdQuoteBody, quote.SignedData.CertificationData.QeReportCertificationData
	v := &verification{quote: quote, enclave: signer.QeReport, debug: body.TdAttributes[0] != 0} // each of these bits exposes the guest
	v.got = Expected{MRTD: [48]byte(body.MrTd), MRConfigID: [48]byte(body.MrConfigId), ReportData: [64]byte(body.ReportData)}
	for i := range v.got.RTMRs {
		v.got.RTMRs[i] = [48]byte(body.Rtmrs[i])
	}
	var block *pem.Block
	rest := signer.PckCertificateChainData.PckCertChain
	for range 3 {
		if block, rest = pem.Decode(rest); block == nil {
			return nil, errors.New("the quote lacks its three certificates")
		}
	}
	if v.root, err = x509.ParseCertificate(block.Bytes); err != nil {
		return nil, fmt.Errorf("the quote's root certificate is malformed: %w", err)
	}
	return v, nil
}

func (v *verification) verifySignatures() error {
	roots := x509.NewCertPool() // without roots, the library writes a warning to standard output
	roots.AddCert(v.root)
	supplied := v.Collateral != nil
	if err := verify.TdxQuote(v.quote, &verify.Options{
		TrustedRoots: roots, Now: time.Unix(v.Time, 0), GetCollateral: supplied, CheckRevocations: supplied, Getter: offline{v.Collateral},
	}); err != nil {
		return fmt.Errorf("the quote, its certificates or its collateral do not verify: %w", err)
	}
	return nil
}

// offline answers the library's requests from the collateral.
type offline struct{ c *Collateral }

func (o offline) Get(address string) (header map[string][]string, body []byte, err error) {
	chain := func(name string, text []byte) map[string][]string {
		return map[string][]string{name + "-Issuer-Chain": {url.QueryEscape(string(text))}}
	}
	switch {
	case o.c == nil:
		return nil, nil, errors.New("verification is offline")
	case strings.Contains(address, "/tcb?"):
		body, err = keepSigned("tcbInfo", o.c.TCBInfo)
		return chain("Tcb-Info", o.c.SigningChain), body, err
	case strings.HasSuffix(address, "/qe/identity"):
		body, err = keepSigned("enclaveIdentity", o.c.QEIdentity)
		return chain("Sgx-Enclave-Identity", o.c.SigningChain), body, err
	case strings.Contains(address, "/pckcrl?"):
		return chain("Sgx-Pck-Crl", o.c.PCKListChain), o.c.PCKList, nil
	}
	return nil, o.c.RootList, nil
}

// keepSigned drops all but the signed member and its signature. The library verifies that member, but
// would then take values from an unsigned one whose name differs only in case.
func keepSigned(name string, answer []byte) ([]byte, error) {
	var members map[string]json.RawMessage
	err := json.Unmarshal(answer, &members)
	return fmt.Appendf(nil, `{%q:%s,"signature":%s}`, name, members[name], members["signature"]), err
}
