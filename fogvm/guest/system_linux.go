package guest

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/unitfiles"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// mountSystem adds the other mounts that Debian expects. base is the root with the kernel modules.
func mountSystem(base string) error {
	for _, m := range []struct {
		kind, at string
		flags    uintptr
		options  string
	}{
		{"devpts", "/dev/pts", unix.MS_NOSUID | unix.MS_NOEXEC, "mode=620,gid=5,ptmxmode=666"},
		{"tmpfs", "/dev/shm", unix.MS_NOSUID | unix.MS_NODEV, "mode=1777"},
		{"cgroup2", "/sys/fs/cgroup", unix.MS_NOSUID | unix.MS_NOEXEC | unix.MS_NODEV, ""},
	} {
		if err := mountAt(m.kind, m.at, m.kind, m.flags, m.options); err != nil {
			return err
		}
	}
	if _, err := os.Stat("/proc/sys/fs/mqueue"); err == nil { // else the kernel has none
		if err := mountAt("mqueue", "/dev/mqueue", "mqueue", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
			return err
		}
	}
	if err := makeDevices(base); err != nil {
		return err
	}
	for link, target := range map[string]string{
		"/dev/fd": "/proc/self/fd", "/dev/stdin": "/proc/self/fd/0",
		"/dev/stdout": "/proc/self/fd/1", "/dev/stderr": "/proc/self/fd/2",
	} {
		if err := os.Symlink(target, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	if err := os.MkdirAll("/run/lock", 0o1777); err != nil {
		return err
	}
	return os.Chmod("/run/lock", 0o1777|os.ModeSticky)
}

// makeDevices creates the device files that load a module when opened, such as /dev/net/tun.
func makeDevices(base string) error {
	list, err := os.ReadFile(filepath.Join(base, "lib/modules", kernelRelease(), "modules.devname"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // this kernel has no modules
	} else if err != nil {
		return err
	}
	nodes, err := unitfiles.ParseDeviceNodes(string(list))
	if err != nil {
		return err
	}
	for _, n := range nodes {
		path, kind := filepath.Join("/dev", n.Name), uint32(unix.S_IFCHR)
		if n.Block {
			kind = unix.S_IFBLK
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := unix.Mknod(path, kind|0o600, int(unix.Mkdev(n.Major, n.Minor))); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("make %s: %w", path, err)
		}
	}
	return nil
}

// configureNetwork gives eth0 its fixed address: the shim's network has only one guest.
func configureNetwork() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find lo: %w", err)
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		return fmt.Errorf("lo up: %w", err)
	}
	nic, err := netlink.LinkByName("eth0")
	if err != nil {
		return fmt.Errorf("find eth0: %w", err)
	}
	addr := &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix(guestwire.Address + "/24"))}
	if err := netlink.AddrReplace(nic, addr); err != nil {
		return fmt.Errorf("set address: %w", err)
	}
	if err := netlink.LinkSetMTU(nic, guestwire.MTU); err != nil {
		return fmt.Errorf("MTU of eth0: %w", err)
	}
	if err := netlink.LinkSetUp(nic); err != nil {
		return fmt.Errorf("eth0 up: %w", err)
	}
	gateway := netip.MustParseAddr(guestwire.Gateway)
	if err := netlink.RouteReplace(&netlink.Route{LinkIndex: nic.Attrs().Index, Gw: gateway.AsSlice()}); err != nil {
		return fmt.Errorf("default route: %w", err)
	}
	if err := connectIPv6(nic); err != nil {
		return err
	}
	// The VM runs one application, so any user may listen on port 80, as in a container.
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0o644); err != nil {
		return fmt.Errorf("allow low ports for all users: %w", err)
	}
	return writeFile("/etc/resolv.conf", "nameserver "+guestwire.Gateway+"\n", 0o644)
}

// syncFolder flushes the whole file system that contains dir.
func syncFolder(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}

func applyMachineID() error {
	const path = "/etc/machine-id"
	if old, err := os.ReadFile(path); err == nil && len(strings.TrimSpace(string(old))) == 32 {
		return nil
	}
	var id [16]byte
	rand.Read(id[:])
	return writeFile(path, hex.EncodeToString(id[:])+"\n", 0o444)
}

var accountPaths = [4]string{"/etc/passwd", "/etc/shadow", "/etc/group", "/etc/gshadow"}

const onlyRoot = "root:x:0:0:root:/:/bin/sh\n"

func readAccounts() (login.Accounts, error) {
	var a login.Accounts
	for i, into := range []*string{&a.Passwd, &a.Shadow, &a.Group, &a.Gshadow} {
		data, err := os.ReadFile(accountPaths[i])
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return a, err
		}
		*into = string(data)
	}
	if !a.HasUser("root") { // an image may have no passwd, or one without root
		a.Passwd = onlyRoot + a.Passwd
	}
	return a, nil
}

// appliedUsers records the created users, so that a reboot does not reset a changed password.
const appliedUsers = guestwire.DiskHome + "/users.sha256"

func applyUsers(cfg guestwire.Config) error {
	if cfg.Image != "" && len(cfg.Users) == 0 {
		return nil
	}
	wanted, err := json.Marshal(cfg.Users)
	if err != nil {
		return err
	}
	digest := sha256.Sum256(wanted)
	mark := hex.EncodeToString(digest[:])
	if done, err := os.ReadFile(appliedUsers); err == nil && string(done) == mark {
		return nil
	}
	own, err := findUntouched(guestwire.DiskHome)
	if err != nil {
		return err
	}
	before, err := readAccounts()
	if err != nil {
		return err
	}
	shell := "/bin/sh"
	if _, err := os.Stat("/bin/bash"); err == nil {
		shell = "/bin/bash"
	}
	after, err := before.AddUsers(cfg.Users, shell)
	if err != nil {
		return err
	}
	for i, f := range []struct {
		content string
		mode    fs.FileMode
	}{{after.Passwd, 0o644}, {after.Shadow, 0o640}, {after.Group, 0o644}, {after.Gshadow, 0o640}} {
		if err := writeFile(accountPaths[i], f.content, f.mode); err != nil {
			return err
		}
	}
	if acc, err := after.LookupGroup("shadow"); err == nil {
		for _, p := range []string{accountPaths[1], accountPaths[3]} {
			if err := os.Chown(p, 0, acc); err != nil {
				return err
			}
		}
	}
	for _, u := range cfg.Users {
		if err := makeHome(after, u); isDiskFull(err) {
			keptInMemory.Store(true) // the next boot tries again
		} else if err != nil {
			return err
		}
		if err := applySudo(u); err != nil {
			return err
		}
	}
	if keptInMemory.Load() {
		return nil // the accounts may be in memory only; the next boot creates them again
	}
	if err := recordUntouched(guestwire.DiskHome, own); err != nil {
		return err
	}
	return writeFile(appliedUsers, mark, 0o600)
}

// makeWorkdir creates dir with its parents if it is missing, as in /run, and then gives it to acc.
func makeWorkdir(dir string, acc login.Account) error {
	_, err := os.Stat(dir)
	if made := os.MkdirAll(dir, 0o755); made != nil || !errors.Is(err, fs.ErrNotExist) {
		return made
	}
	return os.Chown(dir, acc.UID, acc.GID)
}

// makeHome creates a user's home from /etc/skel unless it exists.
func makeHome(a login.Accounts, u guestwire.User) error {
	acc, err := a.LookupUser(u.Name)
	if err != nil {
		return err
	}
	if acc.Home == "" || !filepath.IsAbs(acc.Home) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(acc.Home), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(acc.Home, 0o755); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	if _, err := os.Stat("/etc/skel"); err == nil {
		if err := os.CopyFS(acc.Home, os.DirFS("/etc/skel")); err != nil {
			return errors.Join(fmt.Errorf("fill home of %s: %w", u.Name, err), os.RemoveAll(acc.Home))
		}
	}
	return filepath.WalkDir(acc.Home, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(path, acc.UID, acc.GID)
	})
}

func applySudo(u guestwire.User) error {
	if _, err := os.Stat("/usr/bin/sudo"); err != nil || !u.Sudo {
		return nil
	}
	return writeFile("/etc/sudoers.d/formation-"+u.Name, u.Name+" ALL=(ALL:ALL) NOPASSWD: ALL\n", 0o440)
}

func applyEnvironment(cfg guestwire.Config, env login.Environment) error {
	if cfg.Image == "" { // leave an image's files alone: the agent starts its sessions
		if err := writeFile("/etc/environment", env.EnvironmentFile(), 0o644); err != nil {
			return err
		}
		if err := writeFile("/etc/profile.d/00-formation.sh", env.ProfileScript()+sessionsProfile, 0o644); err != nil {
			return err
		}
	}
	for name := range env.Services {
		if name == "entrypoint" || name == cfg.Name {
			continue
		}
		if err := writeFile("/etc/default/"+name, env.DefaultsFile(name), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func applyKeys(users []guestwire.User, owner []string) error {
	if err := os.MkdirAll(login.KeysDir, 0o755); err != nil {
		return err
	}
	for name, content := range login.KeyFiles(users, owner) {
		if err := writeFile(filepath.Join(login.KeysDir, name), content, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// applySysctls sets kernel parameters below root, which is /proc/sys.
func applySysctls(root string, all []run.Sysctl) error {
	for _, s := range all {
		f, err := os.OpenFile(filepath.Join(root, s.File()), os.O_WRONLY|os.O_TRUNC, 0)
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("sysctls: the VM's kernel has no parameter %s; remove it", s.Name)
		}
		if err == nil {
			_, err = f.WriteString(s.Value + "\n")
			err = errors.Join(err, f.Close())
		}
		if cause, ok := errors.AsType[*fs.PathError](err); ok {
			err = cause.Err
		}
		if err != nil {
			return fmt.Errorf("sysctls: the VM's kernel refuses %s: %w", s, err)
		}
	}
	return nil
}
