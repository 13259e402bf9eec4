package sitecert

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/textfile"
)

// MaxFile limits a file, in bytes.
const MaxFile = 1 << 20

// Limits of RSA keys, in bits. Browsers refuse a smaller one, and a larger one would let a site exhaust its ingress.
const minRSA, maxRSA = 2048, 4096

// Parse finds a host's key, certificate and issuers in files of PEM or DER, in any order.
func Parse(host string, now time.Time, files ...[]byte) (*tls.Certificate, error) {
	var parts [][]byte
	for _, file := range files {
		if len(file) > MaxFile {
			return nil, errors.New("a file has more than 1 MiB")
		}
		text, err := textfile.Read(file)
		if err != nil { // such as a note in another encoding, which PEM allows
			text = string(file)
		}
		if !strings.Contains(text, "-----BEGIN") {
			parts = append(parts, file)
		}
		for _, piece := range strings.Split(text, "-----BEGIN")[1:] { // files that were joined may lack the line break between them
			piece = lists.Join(strings.Split(piece, "\n"), "\n", func(line string) string { return strings.Trim(line, " \t\r\ufeff") })
			switch block, _ := pem.Decode([]byte("-----BEGIN " + piece)); {
			case block == nil:
				return nil, errors.New("a block from BEGIN to END is damaged or cut off; copy the file again")
			case strings.Contains(block.Type+block.Headers["Proc-Type"], "ENCRYPTED"):
				return nil, errors.New("the key has a password; to write it without: openssl pkey -in KEY -out plain.key")
			default:
				parts = append(parts, block.Bytes)
			}
		}
	}
	c, err := assemble(host, parts)
	switch {
	case err != nil:
		return nil, err
	case now.After(c.Leaf.NotAfter):
		return nil, fmt.Errorf("the certificate has expired on %s", c.Leaf.NotAfter.Format(time.DateOnly))
	case now.Add(time.Minute).Before(c.Leaf.NotBefore):
		return nil, fmt.Errorf("the certificate is not valid before %s", c.Leaf.NotBefore.Format(time.RFC3339))
	}
	return c, nil
}

// assemble skips the parts that are neither a key nor certificates, such as a curve's parameters.
func assemble(host string, parts [][]byte) (*tls.Certificate, error) {
	var key crypto.Signer
	var all []*x509.Certificate
	for _, der := range parts {
		if found, err := x509.ParseCertificates(der); err == nil {
			all = append(all, found...)
		} else if found := parseKey(der); found != nil {
			key = found
		}
	}
	switch k, isRSA := key.(*rsa.PrivateKey); {
	case len(all) == 0:
		return nil, errors.New("there is no certificate in PEM or DER; to convert a .pfx or .p12: openssl pkcs12 -nodes -in FILE -out site.pem")
	case key == nil:
		return nil, errors.New("there is no private key")
	case isRSA && (k.N.BitLen() < minRSA || k.N.BitLen() > maxRSA):
		return nil, fmt.Errorf("the key has %d bits, and RSA needs %d to %d", k.N.BitLen(), minRSA, maxRSA)
	}
	own := lists.Filter(all, func(c *x509.Certificate) bool {
		return key.Public().(interface{ Equal(crypto.PublicKey) bool }).Equal(c.PublicKey)
	})
	if len(own) == 0 {
		return nil, errors.New("the key belongs to another certificate")
	}
	leaf := slices.MaxFunc(own, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	if err := checkLeaf(leaf, host); err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: orderChain(leaf, all), PrivateKey: key, Leaf: leaf}, nil
}

func checkLeaf(leaf *x509.Certificate, host string) error {
	switch k, isECDSA := leaf.PublicKey.(*ecdsa.PublicKey); {
	case len(leaf.DNSNames) == 0:
		return fmt.Errorf("browsers ignore a common name, so the certificate needs subjectAltName=DNS:%s", host)
	case leaf.VerifyHostname(host) != nil: // compares a wildcard literally
		return fmt.Errorf("the certificate is not for %s, but for %.200s", host, strings.Join(leaf.DNSNames, ", "))
	case isECDSA && k.Params().BitSize < 256:
		return fmt.Errorf("clients do not accept the curve %s; use P-256", k.Params().Name)
	case len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny):
		return errors.New("the certificate is not for servers: it lacks extendedKeyUsage=serverAuth")
	}
	return nil
}

func parseKey(der []byte) crypto.Signer {
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key
	}
	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key
	}
	key, _ := x509.ParsePKCS8PrivateKey(der) // nil for anything else
	signer, _ := key.(crypto.Signer)
	return signer
}

// orderChain leaves the root out, which a browser must have itself. It overwrites all.
func orderChain(leaf *x509.Certificate, all []*x509.Certificate) (chain [][]byte) {
	for last := leaf; last != nil; {
		chain, all = append(chain, last.Raw), slices.DeleteFunc(all, last.Equal)
		last, _ = lists.Find(all, func(c *x509.Certificate) bool {
			return bytes.Equal(c.RawSubject, last.RawIssuer) && !bytes.Equal(c.RawSubject, c.RawIssuer)
		})
	}
	return chain
}
