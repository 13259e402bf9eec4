package image

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"go.podman.io/image/v5/pkg/tlsclientconfig"

	"github.com/formthefog/formation/internal/bounded"
)

// InsecureError is a refusal to contact a host that Importer.Insecure would allow.
type InsecureError struct {
	Host   string // as an entry of Importer.Insecure
	Reason string
}

func (e *InsecureError) Error() string { return e.Host + " " + e.Reason }

// Unwrap makes the error an ErrUnreachable.
func (e *InsecureError) Unwrap() error { return ErrUnreachable }

// CertificateError is a certificate that could not be verified.
type CertificateError struct {
	Host  string
	Cause error
}

func (e *CertificateError) Error() string {
	return fmt.Sprintf("the TLS certificate of %s is not trusted: %v", e.Host, e.Cause)
}

// Unwrap makes the error an ErrUnreachable.
func (e *CertificateError) Unwrap() []error { return []error{ErrUnreachable, e.Cause} }

// HostList names hosts as Docker's insecure-registries does: HOST:PORT, HOST for all its ports, or
// a network such as 10.1.0.0/16. Podman's *.example.org is also understood.
type HostList []string

// ParseHostList parses comma-separated entries. The error does not quote the wrong entry, which may
// contain a password.
func ParseHostList(text string) (list HostList, err error) {
	for i, entry := range strings.Split(text, ",") {
		if entry = trimScheme(entry); entry == "" {
			continue
		}
		_, notNetwork := netip.ParsePrefix(entry)
		u, err := url.Parse("//" + entry)
		if notNetwork != nil && (err != nil || u.Host != entry || u.Hostname() == "" || strings.Contains(strings.TrimPrefix(entry, "*."), "*")) {
			return nil, fmt.Errorf("entry %d is not a host, a host with a port, or a network", i+1)
		}
		list = append(list, entry)
	}
	return list, nil
}

func trimScheme(entry string) string {
	entry = strings.ToLower(strings.TrimSpace(entry))
	return strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(entry, "http://"), "https://"), "/")
}

// includes reports whether the list names the host of u. A network covers only addresses, as the
// answer of a name server is no safer than plain HTTP.
func (l HostList) includes(u *url.URL) bool {
	host := strings.ToLower(u.Hostname())
	address, _ := netip.ParseAddr(host) // no network contains the zero value
	for _, entry := range l {
		listed := url.URL{Host: entry}
		domain, wild := strings.CutPrefix(listed.Hostname(), "*.")
		if network, err := netip.ParsePrefix(entry); err == nil {
			if network.Contains(address.Unmap()) {
				return true
			}
		} else if (host == listed.Hostname() || wild && strings.HasSuffix(host, "."+domain)) && (listed.Port() == "" || listed.Port() == portOf(u)) {
			return true
		}
	}
	return false
}

func portOf(u *url.URL) string {
	if u.Scheme == "http" {
		return cmp.Or(u.Port(), "80")
	}
	return cmp.Or(u.Port(), "443")
}

func isLocalhost(host string) bool { return strings.HasSuffix("."+strings.ToLower(host), ".localhost") }

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return isLocalhost(host) || err == nil && address.IsLoopback()
}

// sharedAddresses is the range of carriers' NAT, which VPNs such as Tailscale also use.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

func isPrivate(a netip.Addr) bool {
	return a.IsPrivate() || a.IsLoopback() || sharedAddresses.Contains(a.Unmap())
}

// listEngineFolders returns the folders with the settings of Docker and Podman.
func listEngineFolders() []string {
	config := cmp.Or(os.Getenv("XDG_CONFIG_HOME"), pathBelow("HOME", ".config"))
	folders := []string{"/etc/docker", "/etc/containers"}
	if config != "" {
		folders = append(folders, filepath.Join(config, "docker"), filepath.Join(config, "containers"))
	}
	if docker := dockerFolder(); docker != "" {
		folders = append(folders, docker)
	}
	return folders
}

// readInsecureOfEngines returns the registries that Docker or Podman were told to trust without
// TLS. A file that cannot be read allows nothing; its problem is reported only with a refusal.
func readInsecureOfEngines() (list HostList, problem error) {
	for _, dir := range listEngineFolders() {
		files, _ := filepath.Glob(filepath.Join(dir, "registries.conf.d", "*.conf")) // an odd folder name matches nothing
		for _, file := range append(files, filepath.Join(dir, "registries.conf"), filepath.Join(dir, "daemon.json")) {
			var settings struct {
				Docker []string `json:"insecure-registries" toml:"-"`
				Podman []struct {
					Location, Prefix string
					Insecure         bool
				} `json:"-" toml:"registry"`
			}
			data, err := bounded.ReadFile(file, maxSettingsFile)
			if err == nil && filepath.Ext(file) == ".json" {
				err = json.Unmarshal(data, &settings)
			} else if err == nil {
				err = toml.Unmarshal(data, &settings)
			}
			if ignoreMissing(err) != nil {
				problem = cmp.Or(problem, fmt.Errorf("%s cannot be read: %w", file, err))
				continue
			}
			for _, entry := range settings.Docker {
				list = append(list, trimScheme(entry))
			}
			for _, r := range settings.Podman {
				if host := trimScheme(cmp.Or(r.Location, r.Prefix)); r.Insecure && !strings.Contains(host, "/") {
					list = append(list, host)
				}
			}
		}
	}
	return list, problem
}

// loadCertificates adds the authorities and client certificates in certs.d/HOST to a configuration.
func loadCertificates(c *tls.Config, host string) (problem error) {
	if !filepath.IsLocal(host) {
		return nil
	}
	for _, dir := range listEngineFolders() {
		dir = filepath.Join(dir, "certs.d", host)
		if err := tlsclientconfig.SetupCertificates(dir, c); err != nil {
			problem = errors.Join(problem, fmt.Errorf("%s cannot be used: %w", dir, err))
		}
	}
	return problem
}
