package guest

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/guest/hostsfile"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/store/run"
)

// givenHostname is a file on the disk with the name that the agent last wrote to /etc/hostname.
const givenHostname = "hostname"

// chosenHostname returns the name that a user has written to /etc/hostname on this disk, as
// hostnamectl does, or "".
func chosenHostname(disk string) (string, error) {
	given, err := os.ReadFile(filepath.Join(disk, givenHostname))
	var now []byte
	if err == nil {
		now, err = os.ReadFile(filepath.Join(disk, changedFiles, "etc/hostname"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENXIO) { // ENXIO: a whiteout
		return "", err
	}
	if name := strings.TrimSpace(string(now)); len(given) > 0 && name != string(given) && run.IsHostname(name) {
		return name, nil
	}
	return "", nil
}

func applyHostname(cfg guestwire.Config) error {
	if cfg.Hostname == "" {
		return nil
	}
	chosen, err := chosenHostname(guestwire.DiskHome)
	if err != nil {
		return fmt.Errorf("read the hostname: %w", err)
	}
	name := cmp.Or(chosen, cfg.OwnHostname, cfg.Hostname)
	if err := unix.Sethostname([]byte(name)); err != nil {
		return fmt.Errorf("set hostname: %w", err)
	}
	if cfg.DomainName != "" {
		if err := unix.Setdomainname([]byte(cfg.DomainName)); err != nil {
			return fmt.Errorf("set domainname: %w", err)
		}
	}
	if err := writeFile("/etc/hostname", name+"\n", 0o644); err != nil {
		return err
	}
	if chosen == "" {
		if err := replaceFile(filepath.Join(guestwire.DiskHome, givenHostname), name, 0o600); err != nil && !isDiskFull(err) {
			return err
		}
	}
	if cfg.Member != nil {
		return writeImageHosts(name, cfg.Member.Address, cfg.Hosts)
	}
	if cfg.Image != "" {
		return writeImageHosts(name, guestwire.Address, cfg.Hosts)
	}
	if isChanged(guestwire.DiskHome, "/etc/hosts") {
		cfg.Hosts = nil // the first boot has added them, and the user may have deleted one since
	}
	hosts, err := os.ReadFile("/etc/hosts")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return writeFile("/etc/hosts", hostsfile.Complete(string(hosts), name, cfg.Hosts), 0o644)
}

// isChanged reports whether the disk has its own version of a path, or has deleted the pack's.
func isChanged(disk, path string) bool {
	_, err := os.Lstat(filepath.Join(disk, changedFiles, path))
	return !errors.Is(err, fs.ErrNotExist)
}

func kernelHostname(otherwise string) string {
	if name, err := os.Hostname(); err == nil {
		return name
	}
	return otherwise
}
