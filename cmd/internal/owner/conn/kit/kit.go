// Package kit manages the kit: the folder with form's configuration, the owner's encrypted key and
// the SSH key derived from it.
//
// Guarantees: files are written atomically, with mode 0600 in a folder of mode 0700. Unknown keys
// in the configuration are errors. The package never prompts the user.
//
// Not guaranteed: that the SSH private key is safe from a reader of the user's files. It is not
// encrypted, because OpenSSH must read it. It allows logins, but cannot sign for the owner.
package kit

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/formthefog/formation/cmd/internal/protocol/text/settings"
	"github.com/formthefog/formation/internal/whole"
)

// ErrNoKit means that the kit does not exist yet.
var ErrNoKit = errors.New("this machine has no kit yet")

// maxConfigSize limits the configuration file, in bytes.
const maxConfigSize = 1 << 20

// Dir contains the paths of the kit's folder and of form's data and cache folders.
type Dir struct {
	Config string // $XDG_CONFIG_HOME/form
	Data   string // $XDG_DATA_HOME/form
	Cache  string // $XDG_CACHE_HOME/form
}

// DefaultDir returns the XDG base directories for form. A non-empty config replaces Dir.Config.
func DefaultDir(config string, getenv func(string) string) Dir {
	under := func(env, home string) string {
		if d := getenv(env); filepath.IsAbs(d) {
			return filepath.Join(d, "form")
		}
		return filepath.Join(getenv("HOME"), home, "form")
	}
	return Dir{
		Config: cmp.Or(config, under("XDG_CONFIG_HOME", ".config")),
		Data:   under("XDG_DATA_HOME", ".local/share"),
		Cache:  under("XDG_CACHE_HOME", ".cache"),
	}
}

// Key returns the default path of the owner's key.
func (d Dir) Key() string { return filepath.Join(d.Config, "key.age") }

// File returns the path of the configuration.
func (d Dir) File() string { return filepath.Join(d.Config, "config.toml") }

// SSHKey returns the path of the SSH private key. The public key's path adds ".pub".
func (d Dir) SSHKey() string { return filepath.Join(d.Config, "ssh", "id_ed25519") }

// ListedSSHKeys returns the file that remembers every key that Config.SSHKeys has had.
func (d Dir) ListedSSHKeys() string { return filepath.Join(d.Config, "ssh", "listed") }

// Receipts returns the folder that remembers the last receipt of each node.
func (d Dir) Receipts() string { return filepath.Join(d.Config, "receipts") }

// Confidential returns the folder that remembers the owner's confidential instances.
func (d Dir) Confidential() string { return filepath.Join(d.Config, "confidential") }

// Invites returns the folder that remembers the invites that the owner has signed as a founder.
func (d Dir) Invites() string { return filepath.Join(d.Config, "invites") }

// Quotas returns the folder that remembers the limits of other owners beyond their removal.
func (d Dir) Quotas() string { return filepath.Join(d.Config, "quotas") }

// Nodes returns the folder that remembers the addresses of each network's nodes.
func (d Dir) Nodes() string { return filepath.Join(d.Config, "nodes") }

// Servers returns the file that remembers how form node add has reached each node's server.
func (d Dir) Servers() string { return filepath.Join(d.Config, "servers.json") }

// PinnedTicket returns the path of the last ticket from the web server of a public network.
func (d Dir) PinnedTicket(host string) string { return filepath.Join(d.Config, "networks", host) }

// Store returns the folder of form's local packs.
func (d Dir) Store() string { return filepath.Join(d.Data, "store") }

// Config is config.toml. The zero value of every field is usable.
type Config struct {
	API            string   `toml:"api" json:"api"`                         // unix:///path of a local formd; empty: the default socket
	Hosts          []string `toml:"hosts" json:"hosts"`                     // multiaddrs with /p2p/… to ask when no formd runs here
	Ticket         string   `toml:"ticket" json:"-"`                        // the swarm's ticket: as secret as a password
	Owner          string   `toml:"owner" json:"owner"`                     // public key of key-file, so that reading needs no password
	KeyFile        string   `toml:"key-file" json:"key_file"`               // the owner's key; relative to the kit's folder
	PasswordFile   string   `toml:"password-file" json:"password_file"`     // a file with the key's password; optional
	SSHKeys        []string `toml:"ssh-keys" json:"ssh_keys"`               // further public keys to authorise at every ship
	BasePublishers []string `toml:"base-publishers" json:"base_publishers"` // trusted publishers of bases, besides the ticket's
	JoinFormnet    bool     `toml:"join-formnet" json:"join_formnet"`       // this machine should have a mesh interface
	On             []string `toml:"on,omitempty" json:"on,omitempty"`       // the hosts of new instances
}

const configHeader = `# form's configuration, written by "form kit init". Every key may be left out.
#   api              unix:///path of a local formd
#   hosts            multiaddrs (ending in /p2p/...) to ask when no formd runs here
#   ticket           the swarm's ticket, from "form member invite"; keep it secret. Or the
#                    domain of a public network
#   owner            the public key of key-file, so that reading needs no password
#   key-file         the owner's key, relative to this folder
#   password-file    file that holds the key's password; without it: FORM_PASSWORD,
#                    FORM_PASSWORD_FILE, or a question
#   ssh-keys         further SSH public keys that every ship authorises
#   base-publishers  keys whose base names are trusted, beside the ticket's
#   join-formnet     an interface on the mesh is wanted on this machine
#   on               the hosts of new instances, as for "form ship --on"

`

// Load reads config.toml. The error wraps ErrNoKit if the file is missing.
func Load(d Dir) (Config, error) {
	var c Config
	f, err := os.Open(d.File())
	if errors.Is(err, fs.ErrNotExist) {
		return c, fmt.Errorf("%s: %w", d.File(), ErrNoKit)
	}
	if err != nil {
		return c, fmt.Errorf("read the kit: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxConfigSize+1))
	if err != nil {
		return c, fmt.Errorf("read %s: %w", d.File(), err)
	}
	if len(b) > maxConfigSize {
		return c, &ConfigError{fmt.Sprintf("%s is over %d bytes", d.File(), maxConfigSize)}
	}
	return Parse(d.File(), b)
}

// ConfigError describes an invalid config.toml, with one FILE:LINE:COL: message per line.
type ConfigError struct{ Text string }

func (e *ConfigError) Error() string { return e.Text }

// Parse decodes a configuration. name is the file name for messages. Errors are *ConfigError.
func Parse(name string, b []byte) (Config, error) {
	var c Config
	if strings.HasPrefix(configHeader, string(b)) { // or new instances would silently lose the hosts of "on"
		return c, &ConfigError{name + ":1:1: the file is empty or cut short, so its settings are lost"}
	}
	if err := settings.Decode(name, b, &c); err != nil {
		return Config{}, &ConfigError{err.Error()}
	}
	return c, nil
}

// Save writes config.toml.
func Save(d Dir, c Config) error {
	b, err := toml.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode the kit: %w", err)
	}
	return WriteFile(d.File(), append([]byte(configHeader), b...))
}

// KeyPath returns the path of the owner's key.
func (c Config) KeyPath(d Dir) string { return d.resolvePath(c.KeyFile, d.Key()) }

// PasswordPath returns the path of the configured password file, or "". If the kit has been moved, it
// finds the file that has moved along beside the key.
func (c Config) PasswordPath(d Dir) string {
	named, beside := d.resolvePath(c.PasswordFile, ""), c.KeyPath(d)+".password"
	if _, err := os.Stat(named); errors.Is(err, fs.ErrNotExist) && filepath.Base(named) == filepath.Base(beside) {
		if _, err := os.Stat(beside); err == nil {
			return beside
		}
	}
	return named
}

func (d Dir) resolvePath(p, none string) string {
	switch {
	case p == "":
		return none
	case filepath.IsAbs(p):
		return p
	}
	return filepath.Join(d.Config, p)
}

// WriteFile writes a private file atomically and durably: a reader sees the old or the new content,
// even after a crash. It creates the folder with mode 0700.
func WriteFile(path string, b []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return whole.Write(path, b, 0o600)
}
