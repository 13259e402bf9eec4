package guest

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/hostsfile"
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
	return updateHosts("/etc/hosts", guestwire.DiskHome, name, cfg.Hosts)
}

// givenHosts is a file on the disk with the hosts of the last release, a line "#", and the lines that the agent has
// added to /etc/hosts for them.
const givenHosts = "hosts"

// updateHosts adds a release's hosts to the file only once, because the user may delete one. If a later release has
// others, they replace the lines that the agent has added.
func updateHosts(file, disk, hostname string, hosts []run.Host) error {
	stored, err := os.ReadFile(file)
	record, recordErr := os.ReadFile(filepath.Join(disk, givenHosts))
	for _, err := range []error{err, recordErr} {
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	given, added, _ := strings.Cut(string(record), "#\n")
	if given == hostsfile.Format(hosts) && (len(hosts) == 0 || isChanged(disk, "/etc/hosts")) {
		return writeFile(file, hostsfile.Complete(string(stored), hostname, nil), 0o644)
	}
	own := withoutLines(string(stored), added)
	text := hostsfile.Complete(own, hostname, hosts)
	if err := writeFile(file, text, 0o644); err != nil {
		return err
	}
	added = withoutLines(text, hostsfile.Complete(own, hostname, nil))
	if err := replaceFile(filepath.Join(disk, givenHosts), hostsfile.Format(hosts)+"#\n"+added, 0o600); err != nil && !isDiskFull(err) {
		return err
	}
	return nil
}

func withoutLines(text, lines string) string {
	unwanted := slices.Collect(strings.Lines(lines))
	return strings.Join(slices.DeleteFunc(slices.Collect(strings.Lines(text)), func(l string) bool { return slices.Contains(unwanted, l) }), "")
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
