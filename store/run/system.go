package run

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"unicode"
)

// Limits of Settings.StopTimeout, in seconds.
const (
	MaxStopTimeout = 60 * 60
	// MaxVotedStopTimeout applies under the partition contracts stop-minority and fence, which
	// promise when a replica has stopped.
	MaxVotedStopTimeout = 10
)

// Limits of Settings.Hosts and Settings.Sysctls.
const (
	MaxHosts   = 256
	MaxSysctls = 128
)

// Host is an additional line of /etc/hosts.
type Host struct {
	Name    string `json:"name" cbor:"name"`
	Address string `json:"address" cbor:"address"` // IPv4 or IPv6
}

func (h Host) String() string { return h.Name + "=" + h.Address }

// Sysctl is a parameter of the guest's kernel.
type Sysctl struct {
	Name  string `json:"name" cbor:"name"` // such as net.core.somaxconn
	Value string `json:"value" cbor:"value"`
}

func (s Sysctl) String() string { return s.Name + "=" + s.Value }

// File returns the parameter's path below /proc/sys.
func (s Sysctl) File() string { return strings.ReplaceAll(s.Name, ".", "/") }

var (
	hostName   = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)
	sysctlName = regexp.MustCompile(`^[a-z0-9_]+([./][A-Za-z0-9_-]+)+$`)
)

// IsHostname reports whether a kernel can have this name.
func IsHostname(name string) bool { return len(name) <= 64 && hostName.MatchString(name) }

func checkHosts(hosts []Host) error {
	if len(hosts) > MaxHosts {
		return fmt.Errorf("%d extra hosts: at most %d are allowed", len(hosts), MaxHosts)
	}
	for _, h := range hosts {
		if len(h.Name) > 253 || !hostName.MatchString(h.Name) {
			return fmt.Errorf("%.80q is not a host name", h.Name)
		}
		if at, err := netip.ParseAddr(h.Address); err != nil || at.Zone() != "" {
			return fmt.Errorf("%.80q is not an IP address; write one such as %s=192.0.2.7", h.Address, h.Name)
		}
	}
	return nil
}

func checkSysctls(all []Sysctl) error {
	if len(all) > MaxSysctls {
		return fmt.Errorf("%d kernel parameters: at most %d are allowed", len(all), MaxSysctls)
	}
	for _, s := range all {
		if len(s.Name) > 200 || !sysctlName.MatchString(s.Name) {
			return fmt.Errorf("%.80q is not the name of a kernel parameter, such as net.core.somaxconn", s.Name)
		}
		if s.Value == "" || len(s.Value) > 1024 || strings.ContainsFunc(s.Value, func(r rune) bool { return r != '\t' && unicode.IsControl(r) }) {
			return fmt.Errorf("%s needs a value of one line and at most 1024 bytes", s.Name)
		}
	}
	return nil
}
