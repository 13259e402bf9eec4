package ingress

import (
	"context"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/acmetest"
	"github.com/formthefog/formation/internal/testing/dnstest"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestRecalledCertificateIsReplaced(t *testing.T) {
	t.Parallel()
	var pebble *acmetest.Authority
	s := startACME(t, false, func(c *Config, cc *CertConfig) {
		dns := dnstest.Start(t)
		dns.Set("x.example. A 127.0.0.1")
		_, port := hostPort(c.HTTP)
		pebble = acmetest.Start(t, dns, port, 0, acmeLife)
		cc.Directory, cc.Roots = pebble.Directory, pebble.Roots
	})
	c := s.certificates
	s.roots, c.minBackoff = pebble.Roots, time.Second
	c.SetSites(map[string]string{"x.example": ""})
	first := s.shown("x.example")
	c.isRecalled(first)
	c.refreshAdvice(time.Now().Add(12 * time.Hour))
	if c.isRecalled(first) {
		t.Fatal("a good certificate counts as recalled")
	}
	if err := pebble.Recall(first); err != nil {
		t.Fatal(err)
	}
	c.refreshAdvice(time.Now().Add(24 * time.Hour))
	testwait.Until(t, time.Minute, "a new certificate", func() bool { return !s.shown("x.example").Equal(first) })
}

func TestNameBehindAProxyIsProvedByHTTP(t *testing.T) {
	s := startACME(t, true, func(c *Config, cc *CertConfig) {
		cc.HTTP, cc.IsProxied = c.HTTP, func(context.Context, string) bool { return true }
	})
	s.shown("x.example")
	s.shown("w.example")
	s.with(func(ca *acmeServer) {
		if ca.asked[challengeTLS] > 0 {
			t.Errorf("the challenges: %v", ca.asked)
		}
	})
}
