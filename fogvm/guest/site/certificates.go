package site

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/sitelink"
)

// maxNames limits the names whose certificates the guest remembers. Any node can invent a domain.
const maxNames = 32

// obtainKey gives an unlocked replica the same key in every release, because authorities issue only a few
// certificates for a name. The owner can read such a guest anyway. A locked one gets a key that nobody else has.
func obtainKey(u *custody.Unlocked) (*ecdsa.PrivateKey, error) {
	if u.IsLocked() {
		return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	}
	return u.Key.Site(u.Launch.Slot)
}

// chooseCertificate implements tls.Config.GetCertificate.
func (s *Site) chooseCertificate(client *tls.ClientHelloInfo) (_ *tls.Certificate, err error) {
	hello := client.Conn.(*visit).hello
	chain := hello.Chain
	switch {
	case sitelink.SiteName(client.ServerName) != hello.Name:
		return nil, errors.New("the client asks for another site than the ingress")
	case slices.Equal(client.SupportedProtos, []string{sitelink.ChallengeProtocol}):
		return s.answerChallenge(hello)
	case !s.isForOwnKey(chain):
		chain, err = s.signOwnCertificate(hello.Name)
	}
	return &tls.Certificate{Certificate: chain, PrivateKey: s.key}, err
}

func (s *Site) isForOwnKey(chain sitelink.Chain) bool {
	if len(chain) == 0 {
		return false
	}
	leaf, err := x509.ParseCertificate(chain[0])
	return err == nil && bytes.Equal(leaf.RawSubjectPublicKeyInfo, s.keyBytes)
}

// signOwnCertificate returns the same certificate each time, so that a browser's exception for it lasts.
func (s *Site) signOwnCertificate(name string) (sitelink.Chain, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if chain := s.selfSigned[name]; chain != nil {
		return chain, nil
	}
	always, forever := time.Unix(0, 0), time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) // the host controls the clock
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: s.replica.Spec.Name}, DNSNames: []string{name}, NotBefore: always, NotAfter: forever,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, s.key.Public(), s.key)
	if err != nil {
		return nil, err
	}
	rememberChain(s.selfSigned, name, sitelink.Chain{der})
	return s.selfSigned[name], nil
}

func rememberChain(byName map[string]sitelink.Chain, name string, chain sitelink.Chain) {
	if len(byName) >= maxNames {
		clear(byName)
	}
	byName[name] = chain
}
