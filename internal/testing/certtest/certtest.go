// Package certtest issues certificates as a commercial authority would: with a root and an intermediate.
package certtest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"time"
)

// Files are in PEM.
type Files struct{ Key, Leaf, Intermediate, Root []byte }

// Issue makes a certificate that is valid for 90 days before its expiry. key may be nil.
func Issue(key crypto.Signer, expires time.Time, names ...string) (f Files) {
	var issuer *x509.Certificate
	var issuerKey crypto.Signer
	for n, file := range []*[]byte{&f.Root, &f.Intermediate, &f.Leaf} {
		var own crypto.Signer = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
		c := &x509.Certificate{Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: expires.AddDate(0, 0, -90), NotAfter: expires, BasicConstraintsValid: true}
		if c.IsCA = file != &f.Leaf; !c.IsCA {
			c.DNSNames = names
			if key != nil {
				own = key
			}
		} else if n == 0 {
			issuer, issuerKey = c, own
		}
		*file = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: must(x509.CreateCertificate(rand.Reader, c, issuer, own.Public(), issuerKey))})
		issuer, issuerKey = c, own
	}
	f.Key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(issuerKey))})
	return f
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
