package guest

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/tmpfiles"
)

// makeRuntimeFiles creates what packages expect in folders such as /run, which are empty at each
// boot. It only logs the items that fail.
func (a *agent) makeRuntimeFiles() error {
	if a.systemd != nil {
		return nil // systemd does
	}
	users, err := readAccounts()
	if err != nil {
		return err
	}
	const maxLogged = 20
	for i, err := range makeRuntimeFiles("/", users, vmSpecifiers()) {
		if i == maxLogged {
			a.log.Warn("cannot create further runtime files")
			break
		}
		a.log.Warn("cannot create a file that tmpfiles.d or a service requests", "problem", err)
	}
	return nil
}

// vmSpecifiers returns this VM's values for the % specifiers of tmpfiles.d(5).
func vmSpecifiers() tmpfiles.Specifiers {
	s := tmpfiles.Specifiers{'v': kernelRelease()}
	if name, err := os.Hostname(); err == nil {
		s['H'] = name
		s['l'], _, _ = strings.Cut(name, ".")
	}
	if id, err := os.ReadFile("/etc/machine-id"); err == nil {
		s['m'] = strings.TrimSpace(string(id))
	}
	if id, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		s['b'] = strings.ReplaceAll(strings.TrimSpace(string(id)), "-", "")
	}
	return s
}

func makeRuntimeFiles(root string, users login.Accounts, machine tmpfiles.Specifiers) []error {
	items, bad := tmpfiles.Load(root, machine)
	for _, item := range items {
		if err := makeItem(root, users, item); err != nil {
			bad = append(bad, fmt.Errorf("%s: %s: %w", item.Source, item.Path, err))
		}
	}
	return bad
}

// makeItem creates one item, unless its path belongs to the agent.
func makeItem(root string, users login.Accounts, item tmpfiles.Item) error {
	for _, own := range []string{guestwire.SecretsDir, guestwire.DisksHome, agentHome} {
		if item.Path == own || strings.HasPrefix(item.Path, own+"/") {
			return errors.New("the path is reserved for the agent")
		}
	}
	uid, gid, err := resolveOwner(users, item)
	if err != nil {
		return err
	}
	return tmpfiles.Make(root, item, uid, gid)
}

// resolveOwner returns the IDs of an item's user and group, each a name or a number; -1 for "".
func resolveOwner(a login.Accounts, item tmpfiles.Item) (uid, gid int, err error) {
	uid, gid = -1, -1
	if n, err := strconv.ParseUint(item.User, 10, 31); err == nil {
		uid = int(n)
	}
	if ownGroup := item.LoginGroup && item.Group == ""; item.User != "" && (uid < 0 || ownGroup) {
		acc, err := a.LookupUser(item.User)
		switch {
		case err == nil && ownGroup:
			uid, gid = acc.UID, acc.GID
		case err == nil:
			uid = acc.UID
		case uid < 0:
			return 0, 0, err
		}
	}
	if n, err := strconv.ParseUint(item.Group, 10, 31); err == nil {
		gid = int(n)
	} else if item.Group != "" {
		if gid, err = a.LookupGroup(item.Group); err != nil {
			return 0, 0, err
		}
	}
	return uid, gid, nil
}
