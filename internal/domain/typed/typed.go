// Package typed reads a domain as people write it: in upper case, with a final dot, in Unicode, or as a URL.
// It is apart from package domain, so that guests do not link the tables of Unicode.
package typed

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"golang.org/x/net/idna"

	"github.com/formthefog/formation/internal/domain"
)

// Usage shows the text that ParseRule reads.
const Usage = "HOST[/PATH] [port=N] [redirect=HOST] [hsts] [allow-http]"

// ParseRule reads an address and its options; see Usage.
func ParseRule(text string) (domain.Rule, error) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return domain.Rule{}, errors.New("the name is missing")
	}
	r, err := ParseAddress(words[0])
	if err != nil {
		return r, err
	}
	if r.IsWildcard() {
		return r, fmt.Errorf("%q is a wildcard, which needs a certificate of your own; after the ship, run: form domain add INSTANCE '%[1]s' --cert FILE --key FILE",
			r.Host)
	}
	seen := map[string]bool{}
	for _, word := range words[1:] {
		key, value, hasValue := strings.Cut(word, "=")
		switch key = strings.ToLower(key); {
		case seen[key]:
			err = fmt.Errorf("%s is given twice", key)
		case key == domain.OptionPort:
			if r.Port, err = strconv.Atoi(value); err != nil || r.Port == 0 {
				err = fmt.Errorf("port %.20q is not between 1 and 65535", value)
			}
		case key == domain.OptionRedirect:
			r.Redirect, err = ParseHost(value)
		case key == domain.OptionHSTS && !hasValue:
			r.HSTS = true
		case key == domain.OptionAllowHTTP && !hasValue:
			r.AllowHTTP = true
		default:
			err = fmt.Errorf("%.80q is not an option; write one name, as in %s", word, Usage)
		}
		seen[key] = true
		if err != nil {
			return r, err
		}
	}
	return r, r.Check()
}

// ParseHost is ParseAddress for a name without a path.
func ParseHost(text string) (string, error) {
	r, err := ParseAddress(text)
	if err == nil && r.Path != "" {
		err = fmt.Errorf("%q has a path; name only the host, %s", text, r.Host)
	} else if err == nil && r.IsWildcard() {
		err = fmt.Errorf("%q is a wildcard; name one host", text)
	}
	return r.Host, err
}

// ParseAddress reads HOST or HOST/PATH, with or without a scheme.
func ParseAddress(text string) (r domain.Rule, err error) {
	rest := text
	if scheme, after, ok := strings.Cut(text, "://"); ok {
		rest = after
		if !strings.EqualFold(scheme, "http") && !strings.EqualFold(scheme, "https") {
			return r, fmt.Errorf("%.80q is not served by HTTP or HTTPS", text)
		}
	}
	host, _, _ := strings.Cut(rest, "/")
	r.Path = strings.TrimSuffix(strings.TrimSuffix(rest[len(host):], "/*"), "/")
	name, isWildcard := strings.CutPrefix(host, domain.Wildcard)
	bare, port, portErr := net.SplitHostPort(host)
	_, notIP := netip.ParseAddr(strings.Trim(host, "[]"))
	switch {
	case host == "":
		return r, errors.New("the name is missing")
	case notIP == nil:
		return r, fmt.Errorf("%.80s is an IP address; a site needs a DNS name", host)
	case portErr == nil:
		return r, fmt.Errorf("%.80q has a port; write %.80q, and give the app's port as an option, as in port=%.5s or --port %[3]s", host, bare, port)
	case strings.Contains(name, "*"):
		return r, fmt.Errorf("%.80q is no wildcard such as *.example.org, where * is the whole first part", host)
	}
	if r.Host, err = idna.Lookup.ToASCII(name); err != nil {
		return r, fmt.Errorf("%.80q is not a DNS name, such as shop.example.org", host)
	}
	r.Host = strings.TrimSuffix(r.Host, ".")
	if isWildcard {
		r.Host = domain.Wildcard + r.Host
	}
	return r, r.Check()
}
