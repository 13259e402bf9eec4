// Package config is formd's configuration: the TOML file, the flags that override it and the value
// types that both use.
//
// Guarantees: every flag of `formd run` is a key of the file with the same name, and vice versa.
// Unknown keys and values out of range are errors that name the key, or the file, line and column.
// The whole configuration is checked before anything on the host changes.
//
// Not guaranteed: a valid configuration may still fail, for example if a port is in use or KVM is
// missing. formd reports that when it starts.
package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"github.com/formthefog/formation/cmd/internal/protocol/text/settings"
	"github.com/formthefog/formation/crdt/stmt"
)

// maxFile limits a configuration file, in bytes.
const maxFile = 1 << 20

// Off turns an optional listener off.
const Off = "off"

// Config is the whole configuration. Its keys are the names of the flags.
type Config struct {
	Name   string   `toml:"name"`   // a DNS label; empty means the first label of the hostname
	Data   string   `toml:"data"`   // directory for all of this node's data
	Listen []string `toml:"listen"` // multiaddrs; empty means TCP and QUIC on DefaultPort or the next free port
	// PublicAddress lists addresses that lead to this host, although no interface has them.
	PublicAddress []string `toml:"public-address"`
	Bootstrap     []string `toml:"bootstrap"` // multiaddrs with /p2p/…
	Join          string   `toml:"join"`      // ticket, or the domain of a public network
	// JoinFile names a file with the ticket, in place of Join. InviteFile receives the first ticket
	// of a new network; if it is empty, the ticket goes to standard error.
	JoinFile    string `toml:"join-file"`
	InviteFile  string `toml:"invite-file"`
	Network     string `toml:"network"`      // name of an open network; empty means a private network
	API         string `toml:"api"`          // unix:///path
	Web         string `toml:"web"`          // host:port for health and counts, or off; empty means DefaultWeb or the next free port
	Metrics     string `toml:"metrics"`      // host:port of Prometheus metrics, or off
	Gateway     string `toml:"gateway"`      // host:port of the IPFS gateway for published packs, or off; empty means DefaultGateway or the next free port
	Accel       string `toml:"accel"`        // auto, kvm or tcg
	VMDriver    string `toml:"vm-driver"`    // qemu or fake
	VMTemplates string `toml:"vm-templates"` // auto, on or off
	VMNet       string `toml:"vm-net"`       // user or bridge
	Bridge      string `toml:"bridge"`       // the bridge for vm-net=bridge
	// TEE is auto, sev-snp, simulated or off. TEECertificates is the URL from which a node with SEV-SNP gets
	// its certificates.
	TEE             string `toml:"tee"`
	TEECertificates string `toml:"tee-certificates"`
	// AllowEgress lists networks that guests may reach in addition to the public internet.
	AllowEgress []string `toml:"allow-egress"`
	warnings    []string // see Warnings
	// Ingress makes the node serve the public sites and ports of instances.
	Ingress       bool     `toml:"ingress"`
	IngressHTTP   string   `toml:"ingress-http"`   // host:port, or off
	IngressHTTPS  string   `toml:"ingress-https"`  // host:port, or off
	IngressDomain []string `toml:"ingress-domain"` // DNS names under which sites are served
	IngressACME   string   `toml:"ingress-acme"`   // directory URL of an ACME certificate authority, or internal
	IngressEmail  string   `toml:"ingress-email"`  // contact address for that authority
	IngressPorts  string   `toml:"ingress-ports"`  // LOW-HIGH range of plain ports; empty means none
	// IngressAddress lists further addresses of this node that site names resolve to.
	IngressAddress []string `toml:"ingress-address"`
	// IngressTrustedProxy lists the addresses and networks of proxies in front of the ingress.
	IngressTrustedProxy []string `toml:"ingress-trusted-proxy"`
	// IngressLog is short, full or off; see AccessLogForm.
	IngressLog string `toml:"ingress-log"`
	// IngressResolver is the DNS server for the names of sites, as IP or IP:PORT; "" means the host's.
	IngressResolver string `toml:"ingress-resolver"`
	// IngressTimeout is how long a site's replica may take to start a response; 0 means 10 min.
	IngressTimeout Duration `toml:"ingress-timeout"`
	Mesh           string   `toml:"mesh"`        // the host's mesh interface: auto, kernel, userspace or off
	MeshPort       int      `toml:"mesh-port"`   // 0 means the UDP port of Listen
	MeshPrefix     string   `toml:"mesh-prefix"` // IPv4 prefix of a new network; empty means the default, or the existing network's
	MeshZone       string   `toml:"mesh-zone"`   // DNS zone of a new network; empty as for MeshPrefix
	Witness        bool     `toml:"witness"`     // the node only votes, and offers nothing
	CPUs           int      `toml:"cpus"`        // offered cores; 0 means all
	Memory         Size     `toml:"memory"`      // offered bytes; 0 means what the host can spare
	Disk           Size     `toml:"disk"`        // offered bytes; 0 means what the data directory's disk can spare
	Label          []string `toml:"label"`       // K=V
	Region         string   `toml:"region"`
	Accept         []string `toml:"accept"`   // whose instances may run here; empty means operator, or members after a join
	Operator       []string `toml:"operator"` // owner keys of this node's operators

	// PasswordFile has the password of node.key and root.key. Empty means a systemd credential or the
	// environment, and off none.
	PasswordFile string `toml:"password-file"`

	// These limits are per second, for the guests of all strangers together; 0 means no limit.
	StrangerSendSpeed    Size `toml:"stranger-send-speed"`
	StrangerReceiveSpeed Size `toml:"stranger-receive-speed"`
	StrangerConnections  int  `toml:"stranger-connections"`
	StrangerDiskSpeed    Size `toml:"stranger-disk-speed"`
	StrangerDiskOps      int  `toml:"stranger-disk-ops"`
	// StrangerClosedPorts lists the outgoing ports that are closed for those guests; see ParseClosedPorts.
	StrangerClosedPorts []string `toml:"stranger-closed-ports"`

	// The reserves are the parts of the offer that only the operators' instances may use.
	ReserveCPUs   int    `toml:"reserve-cpus"`
	ReserveMemory Size   `toml:"reserve-memory"`
	ReserveDisk   Size   `toml:"reserve-disk"`
	MaxPerOwner   string `toml:"max-per-owner"` // see ParseShare
	Contact       string `toml:"contact"`       // how to reach the operator

	// CheckpointEvery is the interval of automatic checkpoints of volumes; 0 disables them.
	CheckpointEvery Duration `toml:"checkpoint-every"`

	// BackupDir contains the folders that owners may name for scheduled backups. Empty means the folder
	// backups in Data, and off none. BackupNetworks lists where S3 servers may be, besides what guests reach.
	BackupDir      string   `toml:"backup-dir"`
	BackupNetworks []string `toml:"backup-networks"`

	// CatchUpSpeed is the bytes per second that the node sends to standbys that catch up; 0 means no limit.
	CatchUpSpeed Size `toml:"catch-up-speed"`

	TakeoverDelay Duration `toml:"takeover-delay"` // wait before a dead node's slot is taken over; 0 means 10 s
	// RebalanceAfter is how long another node must be preferred before a running replica moves
	// there; 0 disables moves.
	RebalanceAfter Duration `toml:"rebalance-after"`
	LogFormat      string   `toml:"log-format"` // text or json
	LogLevel       string   `toml:"log-level"`  // debug, info, warn or error
	StopVMs        bool     `toml:"stop-vms"`   // SIGTERM stops the VMs too
	NoPortmap      bool     `toml:"no-portmap"` // no UPnP or NAT-PMP
	NoMDNS         bool     `toml:"no-mdns"`    // no discovery on the LAN
}

// DefaultPort is the default TCP and UDP port of libp2p.
const DefaultPort = 51820

// Values of IngressACME. LetsEncrypt is the default. Internal selects the node's own authority.
const (
	LetsEncrypt  = "https://acme-v02.api.letsencrypt.org/directory"
	InternalACME = "internal"
)

// AMDCertificates is the URL of AMD's key distribution service.
const AMDCertificates = "https://kdsintf.amd.com"

// DefaultWeb is the default address for health and counts.
const DefaultWeb = "127.0.0.1:3002"

// DefaultGateway is the default address of the IPFS gateway for published packs.
const DefaultGateway = "127.0.0.1:3003"

// Env is the part of the process environment that defaults depend on.
type Env struct {
	Root   bool
	Getenv func(string) string
}

// HostEnv returns the Env of the running process.
func HostEnv() Env { return Env{Root: os.Geteuid() == 0, Getenv: os.Getenv} }

// Default returns the configuration of `formd run` without a file or flags.
func Default(env Env) Config {
	return Config{
		Data:            defaultData(env),
		API:             "unix://" + DefaultSocket(env),
		Metrics:         Off,
		Accel:           "auto",
		VMDriver:        "qemu",
		VMTemplates:     "auto",
		VMNet:           "user",
		TEE:             "auto",
		TEECertificates: AMDCertificates,
		Bridge:          "br0",
		Mesh:            "auto",
		RebalanceAfter:  Duration(5 * time.Minute),
		CheckpointEvery: Duration(time.Hour),
		CatchUpSpeed:    100 << 20,
		IngressHTTP:     "0.0.0.0:80",
		IngressHTTPS:    "0.0.0.0:443",
		IngressACME:     LetsEncrypt,
		IngressLog:      "short",
		IngressTimeout:  Duration(10 * time.Minute),
		LogFormat:       "text",
		LogLevel:        "info",

		StrangerSendSpeed: 50 << 20, StrangerReceiveSpeed: 50 << 20, StrangerConnections: 300,
		StrangerDiskSpeed: 200 << 20, StrangerDiskOps: 10_000, StrangerClosedPorts: []string{"25"},
	}
}

func defaultData(env Env) string {
	if env.Root {
		return "/var/lib/formd"
	}
	if d := env.Getenv("XDG_STATE_HOME"); d != "" {
		return filepath.Join(d, "formd")
	}
	return filepath.Join(env.Getenv("HOME"), ".local", "state", "formd")
}

// DefaultSocket returns the default path of the API socket.
func DefaultSocket(env Env) string {
	if env.Root {
		return "/run/formd/api.sock"
	}
	if d := env.Getenv("XDG_RUNTIME_DIR"); d != "" {
		return filepath.Join(d, "formd", "api.sock")
	}
	return filepath.Join(defaultData(env), "api.sock")
}

// FindFile returns the path of the configuration file: the first of explicit, $SECRET_PATH,
// /etc/formd/formd.toml and the user's file, or "". The first two are returned even if they do not
// exist.
func FindFile(explicit string, env Env) string {
	if explicit != "" {
		return explicit
	}
	if p := env.Getenv("SECRET_PATH"); p != "" {
		return p
	}
	user := env.Getenv("XDG_CONFIG_HOME")
	if user == "" {
		user = filepath.Join(env.Getenv("HOME"), ".config")
	}
	for _, p := range []string{"/etc/formd/formd.toml", filepath.Join(user, "formd", "formd.toml")} {
		if _, err := os.Stat(p); err == nil {
			return p
		}
	}
	return ""
}

// MissingError reports that a named configuration file does not exist.
type MissingError struct{ Path string }

func (e *MissingError) Error() string { return fmt.Sprintf("config: %s does not exist", e.Path) }

// Unwrap returns fs.ErrNotExist.
func (e *MissingError) Unwrap() error { return fs.ErrNotExist }

// Load applies a file on top of base, without Validate. A missing file is a *MissingError.
func Load(path string, base Config) (Config, error) {
	info, err := os.Stat(path)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return base, &MissingError{path}
		}
		return base, fmt.Errorf("config: %w", err)
	}
	if info.Size() > maxFile {
		return base, fmt.Errorf("config: %s has %d bytes; at most %d are allowed", path, info.Size(), maxFile)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return base, fmt.Errorf("config: %w", err)
	}
	return applyTOML(path, b, base)
}

// Parse applies TOML on top of base. Unknown keys are errors.
func Parse(b []byte, base Config) (Config, error) { return applyTOML("formd.toml", b, base) }

func applyTOML(path string, b []byte, base Config) (Config, error) {
	c := base
	if err := settings.Decode(path, b, &c); err != nil {
		return base, err
	}
	return c, nil
}

// Warnings describes the settings that have no effect.
func (c Config) Warnings() []string { return c.warnings }

// PublicAddresses returns the valid ones in PublicAddress.
func (c Config) PublicAddresses() (out []netip.Addr) {
	for _, word := range c.PublicAddress {
		if ip, err := netip.ParseAddr(word); err == nil && ip.IsGlobalUnicast() && ip.Zone() == "" {
			out = append(out, ip.Unmap())
		}
	}
	return out
}

// Encode writes c as TOML, the keys in the order of Config.
func Encode(c Config) ([]byte, error) {
	b, err := toml.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	return b, nil
}

// Settings returns the network settings that a valid Config asks for.
func (c Config) Settings() stmt.Settings {
	return stmt.Settings{Prefix4: c.meshPrefix(), Zone: c.MeshZone}
}

func (c Config) meshPrefix() netip.Prefix {
	p, err := netip.ParsePrefix(c.MeshPrefix)
	if err != nil {
		return netip.Prefix{} // unset, or refused by Validate
	}
	return p
}

// RunsQEMU reports whether the node is meant to run real VMs.
func (c Config) RunsQEMU() bool { return c.VMDriver == "qemu" && !c.Witness }

// Socket returns the path of the API socket.
func (c Config) Socket() string { return strings.TrimPrefix(c.API, "unix://") }

// VMFolder contains the VMs' folders, below the data directory.
const VMFolder = "vms"
