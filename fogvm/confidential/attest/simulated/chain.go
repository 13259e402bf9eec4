package simulated

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/big"
	"time"

	"github.com/google/go-sev-guest/abi"
	"github.com/google/go-sev-guest/kds"

	"github.com/formthefog/formation/fogvm/confidential/attest"
)

// The keys protect nothing, so they are as small, and as quick to make, as Go allows.
const rsaBits = 1024

var (
	always  = time.Unix(0, 0)
	forever = time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
)

// signer is a certificate with its private key.
type signer struct {
	certificate *x509.Certificate
	key         crypto.Signer
}

// subject returns a name with the fields that the verifier's library demands of AMD's.
func subject(commonName string, marked bool) pkix.Name {
	name := pkix.Name{
		CommonName: commonName, Country: []string{"US"}, Province: []string{"CA"}, Locality: []string{"Santa Clara"},
		Organization: []string{"Advanced Micro Devices"}, OrganizationalUnit: []string{"Engineering"},
	}
	if marked {
		name.StreetAddress = []string{attest.SimulatedMark}
	}
	return name
}

// issue makes a certificate for key. Without an issuer, the key signs it.
func issue(template *x509.Certificate, key crypto.Signer, issuer *signer) (signer, error) {
	if issuer == nil {
		issuer = &signer{template, key}
	}
	template.SignatureAlgorithm = x509.SHA384WithRSAPSS
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.certificate, key.Public(), issuer.key)
	if err != nil {
		return signer{}, fmt.Errorf("cannot make the simulated certificate %s: %w", template.Subject.CommonName, err)
	}
	certificate, err := x509.ParseCertificate(der)
	return signer{certificate, key}, err
}

func newAuthority(name pkix.Name, issuer *signer) (signer, error) {
	key, err := rsa.GenerateKey(rand.Reader, rsaBits)
	if err != nil {
		return signer{}, err
	}
	name.SerialNumber = rand.Text() // revocation lists find their root by its name
	return issue(&x509.Certificate{
		Subject: name, NotBefore: always, NotAfter: forever,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, key, issuer)
}

// newChipKey makes a VCEK with a new chip ID.
func newChipKey(o Options, issuer *signer) (signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		return signer{}, err
	}
	chip := make([]byte, abi.ChipIDSize)
	rand.Read(chip)
	extensions := []pkix.Extension{{Id: kds.OidHwid, Value: chip}}
	for _, field := range []struct {
		id    asn1.ObjectIdentifier
		value any
	}{
		{kds.OidStructVersion, 0},
		{kds.OidProductName1, asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(o.Family + "-B1")}},
		{kds.OidBlSpl, int(o.Levels.Boot)}, {kds.OidTeeSpl, int(o.Levels.TEE)},
		{kds.OidSnpSpl, int(o.Levels.SNP)}, {kds.OidUcodeSpl, int(o.Levels.Microcode)},
		{kds.OidSpl4, 0}, {kds.OidSpl5, 0}, {kds.OidSpl6, 0}, {kds.OidSpl7, 0},
	} {
		value, err := asn1.Marshal(field.value)
		if err != nil {
			return signer{}, err
		}
		extensions = append(extensions, pkix.Extension{Id: field.id, Value: value})
	}
	return issue(&x509.Certificate{
		Subject: subject("SEV-VCEK", !o.Unmarked), NotBefore: o.NotBefore, NotAfter: o.NotAfter, ExtraExtensions: extensions,
	}, key, issuer)
}

// RevocationList returns a list of the processor's root that is current from one time until another.
// With revoke, it withdraws the signing key, and so every chip under this root.
func (p *Processor) RevocationList(from, until time.Time, revoke bool) ([]byte, error) {
	list := &x509.RevocationList{
		Number: big.NewInt(max(0, from.Unix())), ThisUpdate: from, NextUpdate: until, SignatureAlgorithm: x509.SHA384WithRSAPSS,
	}
	if revoke {
		list.RevokedCertificateEntries = []x509.RevocationListEntry{{SerialNumber: p.ask.certificate.SerialNumber, RevocationTime: from}}
	}
	return x509.CreateRevocationList(rand.Reader, list, p.ark.certificate, p.ark.key)
}
