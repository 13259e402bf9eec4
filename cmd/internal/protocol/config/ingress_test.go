package config

import (
	"strings"
	"testing"
	"time"
)

func TestIngressIsChecked(t *testing.T) {
	for key, change := range map[string]func(*Config){
		"ingress-http":          func(c *Config) { c.IngressHTTP = "80" },
		"ingress-https":         func(c *Config) { c.IngressHTTPS = "" },
		"ingress-domain":        func(c *Config) { c.IngressDomain = []string{"Example.org"} },
		"ingress-acme":          func(c *Config) { c.IngressACME = "http://ca.example/directory" },
		"ingress-email":         func(c *Config) { c.IngressEmail = "Me <me@example.org>" },
		"ingress-address":       func(c *Config) { c.IngressAddress = []string{"apps.example.org"} },
		"ingress-log":           func(c *Config) { c.IngressLog = "on" },
		"ingress-trusted-proxy": func(c *Config) { c.IngressTrustedProxy = []string{"0.0.0.0/0"} },
		"ingress-timeout":       func(c *Config) { c.IngressTimeout = Duration(25 * time.Hour) },
		"ingress-ports":         func(c *Config) { c.IngressPorts = "70000" },
	} {
		c := Default(env(true))
		c.IngressDomain, c.IngressEmail, c.IngressPorts = []string{"example.org", "a-b.example.org"}, "me@example.org", "7000-7100"
		if err := c.Validate(); err != nil {
			t.Fatal(err)
		}
		change(&c)
		if err := c.Validate(); err == nil || !strings.HasPrefix(err.Error(), key+": ") {
			t.Errorf("%s: %v", key, err)
		}
	}
}
