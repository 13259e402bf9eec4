// Package domain defines the rules by which an owner's own DNS names lead to an instance.
//
// It reads only the canonical text that a spec contains. Package typed reads what people write. A rule is
// only a claim: each ingress decides whether it serves the name.
package domain

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Limits of the rules of one instance.
const (
	MaxRules = 32
	MaxPath  = 128 // bytes
	maxHost  = 253 - len(ProofPrefix)
)

// ProofPrefix and a host are the name of the TXT record that names the host's owner. Its text is
// ProofKey and the owner's key.
const (
	ProofPrefix = "_formation."
	ProofKey    = "owner="
)

// Wildcard begins a host that stands for all names with one label in its place.
const Wildcard = "*."

// Rule leads the requests for a host, or for a path of it, to an instance.
type Rule struct {
	Host string `json:"host"`           // in lower case and ASCII; see Wildcard
	Path string `json:"path,omitempty"` // such as "/api"; "" means the whole host
	Port int    `json:"port,omitempty"` // 0 means the instance's web port
	// Redirect is the host to which clients are sent instead.
	Redirect  string `json:"redirect,omitempty"`
	HSTS      bool   `json:"hsts,omitempty"`
	AllowHTTP bool   `json:"allow_http,omitempty"` // plain HTTP is not redirected to HTTPS
	// FromFile means that a Formfile or a compose file declares the rule, so its next ship may remove it.
	FromFile bool `json:"from_file,omitempty"`
}

// The options of a rule's text.
const (
	OptionPort      = "port"
	OptionRedirect  = "redirect"
	OptionHSTS      = "hsts"
	OptionAllowHTTP = "allow-http"
	optionFile      = "file"
)

// Address returns the host and the path. An owner has at most one rule for an address.
func (r Rule) Address() string { return r.Host + r.Path }

// IsWildcard reports whether the rule's host begins with Wildcard.
func (r Rule) IsWildcard() bool { return strings.HasPrefix(r.Host, Wildcard) }

// String returns the rule's canonical text.
func (r Rule) String() string {
	words := []string{r.Address()}
	add := func(has bool, word string) {
		if has {
			words = append(words, word)
		}
	}
	add(r.Port != 0, OptionPort+"="+strconv.Itoa(r.Port))
	add(r.Redirect != "", OptionRedirect+"="+r.Redirect)
	add(r.HSTS, OptionHSTS)
	add(r.AllowHTTP, OptionAllowHTTP)
	add(r.FromFile, optionFile)
	return strings.Join(words, " ")
}

// Parse is the inverse of String. It refuses an unknown option, which may restrict who is served.
func Parse(text string) (r Rule, ok bool) {
	address, options, _ := strings.Cut(text, " ")
	r.Host, _, _ = strings.Cut(address, "/")
	r.Path = address[len(r.Host):]
	for word := range strings.SplitSeq(options, " ") {
		switch key, value, _ := strings.Cut(word, "="); key {
		case OptionPort:
			r.Port, _ = strconv.Atoi(value) // after an error the texts differ
		case OptionRedirect:
			r.Redirect = value
		case OptionHSTS:
			r.HSTS = true
		case OptionAllowHTTP:
			r.AllowHTTP = true
		case optionFile:
			r.FromFile = true
		}
	}
	return r, r.String() == text && r.Check() == nil
}

// Rules returns the valid rules among a spec's entries, and only the first for each address.
func Rules(entries []string) (out []Rule) {
	for _, text := range entries[:min(len(entries), MaxRules)] {
		if r, ok := Parse(text); ok && Index(out, r.Address()) < 0 {
			out = append(out, r)
		}
	}
	return out
}

// Index returns the position of the rule for an address, or -1.
func Index(rules []Rule, address string) int {
	return slices.IndexFunc(rules, func(r Rule) bool { return r.Address() == address })
}

// Check returns an error for a rule that no ingress would serve.
func (r Rule) Check() error {
	if err := CheckHost(strings.TrimPrefix(r.Host, Wildcard)); err != nil {
		return err
	}
	switch {
	case r.Port < 0 || r.Port > 65535:
		return fmt.Errorf("port %d is not between 1 and 65535", r.Port)
	case r.Redirect == "":
	case r.Port != 0:
		return errors.New("a redirect has no port")
	case r.Redirect == r.Host:
		return fmt.Errorf("%s cannot redirect to itself", r.Host)
	default:
		if err := CheckHost(r.Redirect); err != nil {
			return err
		}
	}
	return checkPath(r.Path)
}

const (
	digits       = "0123456789"
	hostLetters  = "abcdefghijklmnopqrstuvwxyz-" + digits
	pathLetters  = "ABCDEFGHIJKLMNOPQRSTUVWXYZ._~@" + hostLetters
	maxHostLabel = 63
)

// WildcardOf returns the wildcard that covers a name, or "" for what is no DNS name.
func WildcardOf(name string) string {
	_, parent, _ := strings.Cut(name, ".")
	if CheckHost(strings.ReplaceAll(name, "_", "a")) == nil { // browsers allow _
		return Wildcard + parent
	}
	return ""
}

// CheckHost returns an error unless host is a DNS name in lower case that can have a certificate.
func CheckHost(host string) error {
	if len(host) > maxHost {
		return fmt.Errorf("the name has %d bytes; the limit is %d", len(host), maxHost)
	}
	labels := strings.Split(host, ".")
	for _, l := range labels {
		if l == "" || len(l) > maxHostLabel || strings.Trim(l, hostLetters) != "" || l[0] == '-' || l[len(l)-1] == '-' {
			return fmt.Errorf("%q is not a DNS name: each part between dots has 1 to %d letters, digits and inner hyphens", host, maxHostLabel)
		}
	}
	if len(labels) < 2 || strings.Trim(labels[len(labels)-1], digits) == "" {
		return fmt.Errorf("%q is not a full DNS name, such as shop.example.org", host)
	}
	return nil
}

func checkPath(path string) error {
	if len(path) > MaxPath {
		return fmt.Errorf("the path has %d bytes; the limit is %d", len(path), MaxPath)
	}
	for i, s := range strings.Split(path, "/") {
		if (s == "") != (i == 0) || s == "." || s == ".." || strings.Trim(s, pathLetters) != "" {
			return fmt.Errorf("%q is not a plain path such as /api/v1: its parts have only letters, digits and -._~@", path)
		}
	}
	return nil
}

// CheckConfidential returns an error if the rule needs an ingress that reads requests. sitePort is the
// only port whose TLS the guest ends.
func (r Rule) CheckConfidential(sitePort int) error {
	switch {
	case r.IsWildcard():
		return errors.New("a confidential site cannot have a wildcard, because its guest orders a certificate for each name")
	case r.Path != "":
		return errors.New("a confidential site cannot have a path, because the ingress does not see its requests")
	case r.Redirect != "":
		return errors.New("a confidential site cannot have a redirect, because the ingress would read those requests; let the app redirect")
	case r.AllowHTTP:
		return errors.New("a confidential site cannot allow plain HTTP, because the ingress would read it")
	case r.HSTS:
		return errors.New("a confidential site cannot have HSTS from the ingress, which does not see its answers; let the app send that header")
	case sitePort == 0:
		return errors.New("a confidential guest ends TLS only for a public port, and this one has none")
	case r.Port != 0 && r.Port != sitePort:
		return fmt.Errorf("a confidential guest ends TLS only for its first public port, %d", sitePort)
	}
	return nil
}
