package sitecert

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/certtest"
)

var today = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

func toDER(text []byte) []byte {
	block, _ := pem.Decode(text)
	return block.Bytes
}

func TestFilesWorkAsPeopleHaveThem(t *testing.T) {
	f := certtest.Issue(nil, today.AddDate(0, 1, 0), "*.shop.test")
	chain, wide := slices.Concat(f.Leaf, f.Intermediate), []byte{0xff, 0xfe}
	for _, b := range chain {
		wide = append(wide, b, 0)
	}
	for name, files := range map[string][][]byte{
		"plain":                         {chain, f.Key},
		"swapped":                       {f.Key, chain},
		"one file, with the root first": {slices.Concat(f.Root, f.Intermediate, f.Key, f.Leaf, f.Leaf)},
		"joined without a line break":   {slices.Concat(bytes.TrimSpace(f.Leaf), f.Intermediate), f.Key},
		"indented, from Windows":        {[]byte("\ufeff" + strings.ReplaceAll(string(chain), "\n", "\r\n  ")), f.Key},
		"with a note in Latin-1":        {append([]byte("subject=M\xfcller\n"), chain...), f.Key},
		"UTF-16":                        {wide, f.Key},
		"DER":                           {slices.Concat(toDER(f.Leaf), toDER(f.Intermediate)), toDER(f.Key)},
	} {
		for _, host := range []string{"*.shop.test", "www.shop.test"} {
			if c, err := Parse(host, today, files...); err != nil || !slices.EqualFunc(c.Certificate, [][]byte{toDER(f.Leaf), toDER(f.Intermediate)}, bytes.Equal) {
				t.Errorf("%s, for %s: %v, or another chain", name, host, err)
			}
		}
	}
}

func TestUselessFilesAreRefused(t *testing.T) {
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	curve, curveErr := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	if err := errors.Join(err, curveErr); err != nil {
		t.Fatal(err)
	}
	both := func(f certtest.Files) [][]byte { return [][]byte{f.Leaf, f.Key} }
	soon := today.AddDate(0, 1, 0)
	f, other := certtest.Issue(nil, soon, "*.shop.test"), certtest.Issue(nil, soon, "shop.test", "www.shop.test", "*.test")
	for want, files := range map[string][][]byte{
		"no certificate":         {nil, f.Key},
		"no private key":         {f.Leaf},
		"another certificate":    {f.Leaf, other.Key},
		"is not for *.shop.test": both(other),
		"cut off":                {slices.Concat(f.Leaf, f.Intermediate[:200]), f.Key},
		"has a password":         {f.Leaf, bytes.ReplaceAll(f.Key, []byte("PRIVATE"), []byte("ENCRYPTED PRIVATE"))},
		"has expired":            both(certtest.Issue(nil, today.Add(-time.Second), "*.shop.test")),
		"not valid before":       both(certtest.Issue(nil, today.AddDate(1, 0, 0), "*.shop.test")),
		"P-224":                  both(certtest.Issue(curve, soon, "*.shop.test")),
		"subjectAltName":         both(certtest.Issue(nil, soon)),
		"1024 bits":              both(certtest.Issue(weak, soon, "*.shop.test")),
		"more than 1 MiB":        {make([]byte, MaxFile+1)},
	} {
		if _, err := Parse("*.shop.test", today, files...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAClientsCertificateIsRefused(t *testing.T) {
	if checkLeaf(&x509.Certificate{DNSNames: []string{"shop.test"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, "shop.test") == nil {
		t.Error("it is accepted")
	}
}

func FuzzParse(f *testing.F) {
	files := certtest.Issue(nil, today.AddDate(0, 1, 0), "shop.test")
	f.Add(slices.Concat(files.Leaf, files.Intermediate), files.Key)
	f.Fuzz(func(t *testing.T, chain, key []byte) {
		if c, err := Parse("shop.test", today, chain, key); err == nil && !bytes.Equal(c.Certificate[0], c.Leaf.Raw) {
			t.Error("the chain does not begin with the site's certificate")
		}
	})
}
