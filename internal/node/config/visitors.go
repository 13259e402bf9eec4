package config

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/spf13/pflag"
)

// maxProxies limits the ranges of trusted proxies. Large CDNs publish a few hundred.
const maxProxies = 512

// ParseProxies parses addresses and networks of trusted proxies.
func ParseProxies(words []string) (out []netip.Prefix, err error) {
	if len(words) > maxProxies {
		return nil, fmt.Errorf("%d networks; at most %d are allowed", len(words), maxProxies)
	}
	for _, w := range words {
		p, err := parseNetwork(w)
		switch {
		case err != nil || p.Addr().Is4In6():
			return nil, fmt.Errorf("%q is not an address or a network such as 10.1.0.0/16", w)
		case p.Bits() == 0:
			return nil, fmt.Errorf("%q would let every client choose its own address; list only the networks of your proxies", w)
		case p != p.Masked():
			return nil, fmt.Errorf("%q is not a network: did you mean %v or %v?", w, p.Masked(), p.Addr())
		}
		out = append(out, p)
	}
	return out, nil
}

// AccessLogForm returns "short" or "full", or "" if this node records no requests.
func (c Config) AccessLogForm() string {
	if !c.Ingress || c.IngressLog == Off {
		return ""
	}
	return cmp.Or(c.IngressLog, "short")
}

func (c Config) validateVisitors(bad func(key, format string, args ...any)) {
	if _, err := ParseProxies(c.IngressTrustedProxy); err != nil {
		bad("ingress-trusted-proxy", "%v", err)
	}
	if form := c.IngressLog; form != "" && form != "short" && form != "full" && form != Off {
		bad("ingress-log", "%q is not short, full or off", form)
	}
}

func bindVisitorFlags(fs *pflag.FlagSet, c *Config) {
	fs.StringArrayVar(&c.IngressTrustedProxy, "ingress-trusted-proxy", c.IngressTrustedProxy, "address or network of a proxy in front of this ingress, whose X-Forwarded-For and X-Forwarded-Proto count (repeatable)")
	fs.StringVar(&c.IngressLog, "ingress-log", c.IngressLog, "access log for the owners of sites: short (with the networks of clients), full (with their addresses) or off")
}
