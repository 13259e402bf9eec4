// Package simulated is an SEV-SNP processor in software, for machines without one and for tests.
//
// It signs whatever it is told to, with keys that it has made itself, so its evidence proves nothing.
// Its certificates say so, and attest accepts them only with Conditions.Simulated.
package simulated

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha512"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"
	"github.com/google/go-sev-guest/proto/sevsnp"

	"github.com/formthefog/formation/fogvm/confidential/attest"
)

// Options describe a processor. The zero value is the one that a node runs; the fields are for tests.
type Options struct {
	// Unmarked leaves out the mark of the simulation. The evidence then counts as real under conditions
	// whose Roots have the processor's Root, and is refused by all others.
	Unmarked bool
	// Family is "Genoa" unless set.
	Family string
	// Levels are far above AMD's unless set, so that a stored processor meets future conditions.
	Levels *attest.Levels
	// NotBefore and NotAfter limit the chip's certificate. It is always valid unless they are set.
	NotBefore, NotAfter time.Time
}

// Report has the fields of a report, for AttestWith.
type Report = sevsnp.Report

// Processor is one chip with its chain. It is safe for concurrent use.
type Processor struct {
	vcek, ask, ark signer

	// These repeat the chip's certificate.
	facts attest.Facts
	tcb   uint64
	cpu   uint32
}

// New makes a processor under a new root.
func New(o Options) (*Processor, error) {
	family := cmp.Or(o.Family, "Genoa")
	ark, err := newAuthority(subject("ARK-"+family, !o.Unmarked), nil)
	if err != nil {
		return nil, err
	}
	ask, err := newAuthority(subject("SEV-"+family, !o.Unmarked), &ark)
	if err != nil {
		return nil, err
	}
	return (&Processor{ask: ask, ark: ark}).NewChip(o)
}

// NewChip makes another processor under the same root. Family and mark stay those of the root.
func (p *Processor) NewChip(o Options) (*Processor, error) {
	name := p.ask.certificate.Subject
	o.Family, o.Unmarked = strings.TrimPrefix(name.CommonName, "SEV-"), len(name.StreetAddress) == 0
	o.Levels = cmp.Or(o.Levels, &attest.Levels{Boot: 100, TEE: 100, SNP: 100, Microcode: 200})
	o.NotBefore, o.NotAfter = cmp.Or(o.NotBefore, always), cmp.Or(o.NotAfter, forever)
	vcek, err := newChipKey(o, &p.ask)
	if err != nil {
		return nil, err
	}
	return assemble(vcek, p.ask, p.ark)
}

func assemble(vcek, ask, ark signer) (*Processor, error) {
	if _, ok := vcek.key.(*ecdsa.PrivateKey); !ok {
		return nil, errors.New("the simulated chip's key is not an ECDSA key")
	}
	extensions, err := kds.VcekCertificateExtensions(vcek.certificate)
	if err != nil {
		return nil, fmt.Errorf("the simulated chip's certificate is unusable: %w", err)
	}
	product, err := kds.ParseProductName(extensions.ProductName, abi.VcekReportSigner)
	if err != nil {
		return nil, fmt.Errorf("the simulated chip's family is unusable: %w", err)
	}
	parts := kds.DecomposeTCBVersion(extensions.TCBVersion)
	return &Processor{
		vcek: vcek, ask: ask, ark: ark, tcb: uint64(extensions.TCBVersion), cpu: abi.MaskedCpuid1EaxFromSevProduct(product),
		facts: attest.Facts{
			Simulated: len(vcek.certificate.Subject.StreetAddress) > 0, Family: kds.ProductLine(product), Chip: extensions.HWID,
			Levels: attest.Levels{Boot: parts.BlSpl, TEE: parts.TeeSpl, SNP: parts.SnpSpl, Microcode: parts.UcodeSpl},
		},
	}, nil
}

// Root returns the root certificate, for Conditions.Roots.
func (p *Processor) Root() []byte { return slices.Clone(p.ark.certificate.Raw) }

// Facts returns what a verifier learns from the processor's evidence.
func (p *Processor) Facts() attest.Facts {
	facts := p.facts
	facts.Chip = slices.Clone(facts.Chip)
	return facts
}

// Attest returns the evidence of a guest with these values, on a host that is set up well.
func (p *Processor) Attest(want attest.Expected) (attest.Evidence, error) {
	return p.AttestWith(want, func(*Report) {})
}

// AttestWith is Attest for tests: change may alter the report before it is signed.
func (p *Processor) AttestWith(want attest.Expected, change func(*Report)) (attest.Evidence, error) {
	const aliasChecked = 1 << 5
	zeros := func(n int) []byte { return make([]byte, n) }
	report := &Report{
		Version: abi.ReportVersion3, SignatureAlgo: abi.SignEcdsaP384Sha384,
		Policy: abi.SnpPolicyToBytes(abi.SnpPolicy{SMT: true}), PlatformInfo: aliasChecked,
		Measurement: want.Measurement[:], HostData: want.HostData[:], ReportData: want.ReportData[:],
		ChipId: p.Facts().Chip, Cpuid1EaxFms: p.cpu,
		CurrentTcb: p.tcb, ReportedTcb: p.tcb, CommittedTcb: p.tcb, LaunchTcb: p.tcb,
		FamilyId: zeros(abi.FamilyIDSize), ImageId: zeros(abi.ImageIDSize),
		IdKeyDigest: zeros(abi.IDKeyDigestSize), AuthorKeyDigest: zeros(abi.AuthorKeyDigestSize),
		ReportId: zeros(abi.ReportIDSize), ReportIdMa: bytes.Repeat([]byte{0xff}, abi.ReportIDMASize), // no migration agent
		Signature: zeros(abi.SignatureSize),
	}
	change(report)
	raw, err := abi.ReportToAbiBytes(report)
	if err != nil {
		return attest.Evidence{}, fmt.Errorf("cannot encode the simulated report: %w", err)
	}
	sum := sha512.Sum384(abi.SignedComponent(raw))
	r, s, err := ecdsa.Sign(rand.Reader, p.vcek.key.(*ecdsa.PrivateKey), sum[:])
	if err == nil {
		err = abi.SetSignature(r, s, raw)
	}
	if err != nil {
		return attest.Evidence{}, fmt.Errorf("cannot sign the simulated report: %w", err)
	}
	return attest.Evidence{
		Report:       raw,
		Certificates: [][]byte{slices.Clone(p.vcek.certificate.Raw), slices.Clone(p.ask.certificate.Raw), p.Root()},
	}, nil
}
