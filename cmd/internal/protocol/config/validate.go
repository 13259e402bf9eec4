package config

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/text/settings"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// valueError reports an invalid value of a key.
type valueError struct {
	key string
	err error
}

func (e *valueError) Error() string { return e.key + ": " + e.err.Error() }
func (e *valueError) Unwrap() error { return e.err }

// AddFilePositions prefixes each error of Validate with the position of its value in the file. It skips the
// keys in given, because flags override those values.
func AddFilePositions(path string, err error, given ...string) error {
	all, ok := err.(interface{ Unwrap() []error })
	if !ok || path == "" {
		return err
	}
	text, rerr := os.ReadFile(path)
	if rerr != nil {
		return err // the invalid values matter more than this unlikely error
	}
	lines := settings.KeyLines(text)
	var out []error
	for _, e := range all.Unwrap() {
		if bad, ok := errors.AsType[*valueError](e); ok && lines[bad.key] > 0 && !slices.Contains(given, bad.key) {
			e = fmt.Errorf("%s:%d:1: %w", path, lines[bad.key], e)
		}
		out = append(out, e)
	}
	return errors.Join(out...)
}

// Validate checks every value and reports all errors at once.
func (c Config) Validate() error {
	var errs []error
	bad := func(key, format string, args ...any) {
		errs = append(errs, &valueError{key, fmt.Errorf(format, args...)})
	}
	oneOf := func(key, v string, words ...string) {
		if !slices.Contains(words, v) {
			bad(key, "%q is not one of %s", v, strings.Join(words, ", "))
		}
	}
	if c.Name != "" && !stmt.IsLabel(c.Name) {
		bad("name", "%q is not a DNS label: use at most 63 lower-case letters, digits and hyphens", c.Name)
	}
	if c.Data == "" {
		bad("data", "must name a directory")
	}
	if !strings.HasPrefix(c.API, "unix://") || len(c.API) == len("unix://") {
		bad("api", "%q is not unix:///PATH", c.API)
	} else if len(c.API)-len("unix://") > 107 {
		// sun_path holds 108 bytes with its terminator (unix(7)).
		bad("api", "the socket's path has %d bytes; the system allows 107", len(c.API)-len("unix://"))
	}
	for key, v := range map[string]string{"web": c.Web, "metrics": c.Metrics, "gateway": c.Gateway} {
		if v == "" && key != "metrics" {
			continue
		}
		if err := checkHostPort(v); err != nil {
			bad(key, "%v", err)
		}
	}
	c.validateIngress(bad)
	c.validateBackups(bad)
	c.validateStrangers(bad)
	c.validateTerms(bad)
	c.validateTEE(bad)
	oneOf("accel", c.Accel, "auto", "kvm", "tcg")
	oneOf("vm-driver", c.VMDriver, "qemu", "fake")
	oneOf("vm-templates", c.VMTemplates, "auto", "on", "off")
	oneOf("vm-net", c.VMNet, "user", "bridge")
	if c.VMNet == "bridge" && !isInterfaceName(c.Bridge) {
		bad("bridge", "%q is not the name of a network interface", c.Bridge)
	}
	if n := len(c.PublicAddress); n > 2 || n != len(c.PublicAddresses()) {
		bad("public-address", "%q: want one or two IP addresses without a port, such as 203.0.113.7", c.PublicAddress)
	}
	if _, err := ParseNetworks(c.AllowEgress); err != nil {
		bad("allow-egress", "%v", err)
	}
	oneOf("mesh", c.Mesh, "auto", "kernel", "userspace", Off)
	if _, err := netip.ParsePrefix(c.MeshPrefix); err != nil && c.MeshPrefix != "" {
		bad("mesh-prefix", "%q is not a network such as 100.64.0.0/10", c.MeshPrefix)
	} else if err := (stmt.Settings{Prefix4: c.meshPrefix()}).Check(); err != nil {
		bad("mesh-prefix", "%v", err)
	}
	if err := (stmt.Settings{Zone: c.MeshZone}).Check(); err != nil {
		bad("mesh-zone", "%v", err)
	}
	oneOf("log-format", c.LogFormat, "text", "json")
	oneOf("log-level", c.LogLevel, "debug", "info", "warn", "error")
	if c.MeshPort < 0 || c.MeshPort > 65535 {
		bad("mesh-port", "%d is not a port", c.MeshPort)
	}
	if c.Witness && (c.CPUs != 0 || c.Memory != 0 || c.Disk != 0) {
		bad("witness", "a witness offers nothing; remove cpus, memory and disk, or witness")
	}
	if c.CPUs < 0 || c.CPUs > 4096 {
		bad("cpus", "%d is not between 0 and 4096", c.CPUs)
	}
	if c.Memory != 0 && (c.Memory < 128<<20 || c.Memory > 64<<40) {
		bad("memory", "%s is not between 128M and 64T", c.Memory)
	}
	if c.Disk != 0 && (c.Disk < 1<<30 || c.Disk > 1<<50) {
		bad("disk", "%s is not between 1G and 1024T", c.Disk)
	}
	if _, err := nodelabel.Parse(c.Label); err != nil {
		bad("label", "%v", err)
	}
	if len(c.Region) > 63 {
		bad("region", "has %d bytes; at most 63 are allowed", len(c.Region))
	}
	if _, err := ParseAccept(c.Accept); err != nil {
		bad("accept", "%v", err)
	}
	if len(c.Operator) > stmt.MaxOperators {
		bad("operator", "has %d keys; at most %d are allowed", len(c.Operator), stmt.MaxOperators)
	}
	for _, k := range c.Operator {
		if _, err := stmt.ParseKey(k); err != nil {
			bad("operator", "%v", err)
		}
	}
	quic := ""
	for _, a := range c.Listen {
		if !isListenAddr(a) {
			bad("listen", "%q is neither /ip4|ip6/ADDRESS/tcp/PORT nor /ip4|ip6/ADDRESS/udp/PORT/quic-v1", a)
		} else if parts := strings.Split(a, "/"); parts[3] == "udp" && quic == "" {
			quic = parts[4]
		}
	}
	if quic != "" && quic != "0" && c.MeshPort != 0 && quic != strconv.Itoa(c.MeshPort) {
		bad("mesh-port", "%d differs from the QUIC port %s in listen; the mesh and QUIC share one port", c.MeshPort, quic)
	}
	for _, a := range c.Bootstrap {
		if _, err := peer.AddrInfoFromString(a); err != nil {
			bad("bootstrap", "%q is not a multiaddr that ends in /p2p/PEER", a)
		}
	}
	if _, isAddress := wellknown.ParseAddress(c.Join); c.Join != "" && !isAddress {
		if _, err := stmt.ParseTicket(c.Join); err != nil {
			bad("join", "%w", err)
		}
	}
	if c.Join != "" && c.Network != "" {
		bad("join", "a ticket already names its network; set either join or network")
	}
	if len(c.Network) > 63 {
		bad("network", "the name has %d bytes; at most 63 are allowed", len(c.Network))
	}
	if c.TakeoverDelay < 0 || c.TakeoverDelay.Seconds() > 3600 {
		bad("takeover-delay", "%s is not between 0s and 1h", c.TakeoverDelay)
	}
	if d := c.CheckpointEvery; d < 0 || d > 0 && d.Seconds() < 60 || d.Seconds() > 7*24*3600 {
		bad("checkpoint-every", "%s is neither 0s (never) nor between 1m and 168h", d)
	}
	if s := c.CatchUpSpeed; s > 0 && s < 64<<10 || s > 1<<40 {
		bad("catch-up-speed", "%s per second is neither 0 (no limit) nor between 64K and 1T", s)
	}
	if c.RebalanceAfter < 0 || c.RebalanceAfter.Seconds() > 7*24*3600 {
		bad("rebalance-after", "%s is not between 0s (never) and 168h", c.RebalanceAfter)
	}
	return errors.Join(errs...)
}

// isInterfaceName reports whether name is a valid name for a Linux network interface.
func isInterfaceName(name string) bool {
	return name != "" && len(name) < 16 && name != "." && name != ".." && !strings.ContainsAny(name, "/: \t\r\n\v\f")
}

func (c Config) validateBackups(bad func(key, format string, args ...any)) {
	if c.BackupDir != "" && c.BackupDir != Off && !filepath.IsAbs(c.BackupDir) {
		bad("backup-dir", "%q is neither an absolute path nor off", c.BackupDir)
	}
	if _, err := ParseBackupNetworks(c.BackupNetworks); err != nil {
		bad("backup-networks", "%v", err)
	}
}

func (c Config) validateTEE(bad func(key, format string, args ...any)) {
	if c.TEE == "tdx" {
		bad("tee", "launching guests under Intel TDX is not built; use auto, sev-snp, simulated or off")
	} else if !slices.Contains([]string{"auto", "sev-snp", "simulated", Off}, c.TEE) {
		bad("tee", "%q is not one of auto, sev-snp, simulated, off", c.TEE)
	}
	if u, err := url.Parse(c.TEECertificates); err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.RawQuery != "" {
		bad("tee-certificates", "%q is not a URL such as %s", c.TEECertificates, AMDCertificates)
	}
}
