// Package meshservice installs the systemd service that brings an interface on the mesh back after
// a reboot, and the settings with which stock ssh logs in to its instances.
//
// The service has copies, because the kit and often form itself are in a user's home. Using those would let that
// user become root.
//
// Guarantees: the service runs and reads only files that no ordinary user can replace. It has its
// own copy of form, so it outlives the user's. It has a device's key, and neither the owner's key
// nor a ticket. [Machine.Install] may be repeated, and [Machine.Remove] undoes it, even an
// interrupted one.
//
// Not guaranteed: that the service runs the newest form. It follows upgrades only of a form that
// belongs to root, and only at its next start.
package meshservice

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/whole"
)

const (
	stateDir = "/var/lib/form-mesh"
	// programDir has the copies of form. SELinux and the option noexec often forbid programs in /var,
	// so stateDir has them only if root cannot rely on this folder.
	programDir = "/usr/local/libexec/form-mesh"
	unitDir    = "/etc/systemd/system"
	sshDir     = "/etc/ssh/ssh_config.d"
)

// Service describes an installed service. Every user can read it.
type Service struct {
	meshjoin.Join
	Source string `json:"source"` // the path of the form that installed it
	Kit    string `json:"kit"`    // the folder of that form's kit, which the service never opens
}

// Unit returns the name of the service's unit.
func (s Service) Unit() string { return "form-mesh-" + s.Interface + ".service" }

// Machine is where services are installed. Its zero value is this machine.
type Machine struct {
	Root string // precedes every path
}

// HasSystemd reports whether systemd manages the machine.
func (m Machine) HasSystemd() bool {
	_, err := os.Stat(m.Root + "/run/systemd/system")
	return err == nil
}

func (m Machine) file(name, base string) string { return filepath.Join(m.Root+stateDir, name, base) }

// NodesFile returns the file in which a service remembers the addresses of nodes.
func (m Machine) NodesFile(name string) string { return m.file(name, "nodes.json") }

func (m Machine) unitFile(s Service) string { return filepath.Join(m.Root+unitDir, s.Unit()) }

// bootLink returns the link that systemctl enable creates.
func (m Machine) bootLink(s Service) string {
	return filepath.Join(m.Root+unitDir, "multi-user.target.wants", s.Unit())
}

func (m Machine) sshFile(s Service) string {
	return filepath.Join(m.Root+sshDir, "form-mesh-"+s.Interface+".conf")
}

// Installed returns the machine's services. It needs no root.
func (m Machine) Installed() (all []Service, err error) {
	files, err := filepath.Glob(m.file("*", "service.json"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		s, err := loadService(file)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

func loadService(file string) (s Service, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return s, fmt.Errorf("%s is damaged: %w", file, err)
	}
	s.Interface = filepath.Base(filepath.Dir(file))
	return s, nil
}

// Load returns a service and its [Files.Secret].
func (m Machine) Load(name string) (s Service, secret []byte, err error) {
	for _, base := range []string{"service.json", "device.json"} {
		if err := m.checkRootOnly(m.file(name, base)); err != nil {
			return s, nil, err
		}
	}
	if s, err = loadService(m.file(name, "service.json")); err != nil {
		return s, nil, err
	}
	secret, err = os.ReadFile(m.file(name, "device.json"))
	return s, secret, err
}

// Files is what a service needs besides its description.
type Files struct {
	Program string // the file to copy
	Secret  []byte // the device's key and its way to the nodes
	Nodes   []byte // the content of [Machine.NodesFile]
	Login   Login
}

// Install writes a service's files and enables it. It reports whether a running service must restart.
func (m Machine) Install(ctx context.Context, s Service, f Files) (changed bool, err error) {
	program, err := os.ReadFile(f.Program)
	if err != nil {
		return false, fmt.Errorf("read this program: %w", err)
	}
	description, err := json.Marshal(s)
	if err != nil {
		return false, err
	}
	if err := errors.Join(m.checkRootOnly(m.Root+unitDir), m.makeDir(m.file(s.Interface, ""))); err != nil {
		return false, err
	}
	write := func(path string, b []byte, mode fs.FileMode) error {
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, b) && m.checkRootOnly(path) == nil {
			return nil
		}
		changed = true
		return whole.Write(path, b, mode)
	}
	// The description comes first, so that form net leave finds an interrupted installation.
	if err := write(m.file(s.Interface, "service.json"), description, 0o644); err != nil {
		return changed, err
	}
	copied := filepath.Join(m.Root+programDir, s.Interface, "form")
	if m.makeDir(filepath.Dir(copied)) != nil {
		copied = m.file(s.Interface, "form")
	}
	err = errors.Join(write(copied, program, 0o755), write(m.file(s.Interface, "device.json"), f.Secret, 0o600),
		whole.Write(m.NodesFile(s.Interface), f.Nodes, 0o600))
	if err != nil {
		return changed, err
	}
	if err := errors.Join(write(m.unitFile(s), []byte(unitText(s, copied)), 0o644), m.configureSSH(s, f.Login)); err != nil {
		return changed, err
	}
	if err := systemctl(ctx, "daemon-reload"); err != nil {
		return changed, err
	}
	return changed, systemctl(ctx, "enable", s.Unit())
}

// Restart starts a service anew, and returns when its interface is up.
func (m Machine) Restart(ctx context.Context, s Service) error {
	since := fmt.Sprint("--since=@", time.Now().Unix())
	err := systemctl(ctx, "restart", s.Unit())
	if err == nil {
		return nil
	}
	// systemctl tells only that the service has failed. Without a journal, that has to do.
	log, _ := exec.CommandContext(ctx, "journalctl", "--output=cat", since, "--unit", s.Unit()).Output()
	for line := range strings.Lines(string(log)) {
		if reason, ok := strings.CutPrefix(line, "error: "); ok {
			return errors.New(strings.TrimSpace(reason))
		}
	}
	return err
}

// Remove stops a service and deletes its files.
func (m Machine) Remove(ctx context.Context, s Service) error {
	if _, err := os.Lstat(m.unitFile(s)); err == nil && m.HasSystemd() {
		if err := systemctl(ctx, "disable", "--now", s.Unit()); err != nil {
			return err
		}
	}
	for _, path := range []string{m.bootLink(s), m.unitFile(s), m.sshFile(s), filepath.Join(m.Root+programDir, s.Interface), m.file(s.Interface, "")} {
		if _, err := os.Lstat(path); err != nil {
			continue // RemoveAll fails on a read-only file system even then
		}
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	for _, dir := range []string{programDir, stateDir} {
		_ = os.Remove(m.Root + dir) // fails while another service has files there
	}
	if !m.HasSystemd() {
		return nil
	}
	return systemctl(ctx, "daemon-reload")
}

// Check tells whether a service runs, and will run after a reboot. status is nil if its interface is
// down. rejoin is the command that installs the service again.
func (m Machine) Check(s Service, status *meshjoin.Status, rejoin string) api.Check {
	c := api.Check{Name: "mesh-service", State: "fail", Fix: rejoin}
	program, err := HashProgram()
	_, notEnabled := os.Stat(m.bootLink(s)) // systemctl would need D-Bus, or root
	switch {
	case !m.HasSystemd():
		c.Detail, c.Fix = s.Unit()+" is installed, but systemd does not run", "form net join --detach"
	case status == nil:
		c.Detail = fmt.Sprintf("%s does not run, so %s is down", s.Unit(), s.Interface)
		c.Fix = fmt.Sprintf("see why with sudo journalctl -u %s, and start it with: %s", s.Unit(), rejoin)
	case notEnabled != nil:
		c.Detail = fmt.Sprintf("%s is not enabled, so %s will not return after a reboot", s.Unit(), s.Interface)
	case status.Program == "":
		c.State, c.Detail = "warn", fmt.Sprintf("%s was started by hand, and not by %s", s.Interface, s.Unit())
	case err == nil && status.Program != program:
		c.State, c.Detail = "warn", s.Unit()+" runs another version of form than this one"
	default:
		c.State, c.Detail, c.Fix = "ok", fmt.Sprintf("%s brings %s back after a reboot", s.Unit(), s.Interface), ""
	}
	return c
}

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %.400s", strings.Join(args, " "), err, strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}

// unitText returns a unit that does not wait for the network: the interface needs none to come up,
// and finds the nodes when they can be reached.
func unitText(s Service, program string) string {
	return fmt.Sprintf(`# Written by form net join --permanent. form net leave removes it.
[Unit]
Description=Formation mesh interface %[1]s
After=network.target systemd-resolved.service resolvconf.service
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=%[2]s net service %[1]s
Restart=always
RestartSec=2
# form itself ends its helpers, after it has used them to restore the resolver.
KillMode=mixed

# The interface, its name server, and the resolver's files with their owners.
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_BIND_SERVICE CAP_CHOWN CAP_FOWNER CAP_DAC_OVERRIDE
NoNewPrivileges=yes
DevicePolicy=closed
DeviceAllow=/dev/net/tun rw
# /etc stays writable, for /etc/hosts and resolvconf.
ProtectSystem=yes
ReadOnlyPaths=-/etc/systemd -/etc/ssh -/etc/sudoers.d -/etc/pam.d -/etc/cron.d -/etc/profile.d
ProtectHome=yes
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
LockPersonality=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=ENOSYS

[Install]
WantedBy=multi-user.target
`, s.Interface, program)
}
