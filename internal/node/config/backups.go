package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
)

// ParseBackupNetworks parses networks of the form ADDRESS/BITS, or single addresses. Unlike ParseNetworks,
// it accepts loopback and IPv6, because the node itself connects.
func ParseBackupNetworks(words []string) (out []netip.Prefix, err error) {
	for _, w := range words {
		p, err := parseNetwork(w)
		if err != nil || p != p.Masked() {
			return nil, fmt.Errorf("%q is neither an address nor a network such as 10.1.0.0/16", w)
		}
		out = append(out, p)
	}
	return out, nil
}

func (c Config) validateBackups(bad func(key, format string, args ...any)) {
	if c.BackupDir != "" && c.BackupDir != Off && !filepath.IsAbs(c.BackupDir) {
		bad("backup-dir", "%q is neither an absolute path nor off", c.BackupDir)
	}
	if _, err := ParseBackupNetworks(c.BackupNetworks); err != nil {
		bad("backup-networks", "%v", err)
	}
}
