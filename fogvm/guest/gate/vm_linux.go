package gate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guest/gate/internal/disks"
	"github.com/formthefog/formation/fogvm/guest/gate/internal/firewall"
	guestsite "github.com/formthefog/formation/fogvm/guest/site"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/guestconfig"
)

// Mount points that only the gate sees.
const (
	baseMount  = "/gate/base"
	disksMount = "/gate/disks/" // followed by a role
)

// vm is the real machine.
type vm struct {
	keys        *custody.Guest
	log         *slog.Logger
	init        *os.File
	diskModules string
	missing     error // of those modules

	mu      sync.Mutex
	mounted []*disks.Mounted
}

// loadDrivers leaves out the module for SHA-256 on a processor without instructions for it. That can only be an
// emulated one, on which the module's vector code takes three times as long as the kernel's plain code.
func (v *vm) loadDrivers() {
	list := slices.Collect(strings.Lines(v.diskModules))
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil && !slices.Contains(strings.Fields(string(info)), "sha_ni") {
		list = slices.DeleteFunc(list, func(module string) bool { return strings.Contains(module, "sha256-ssse3") })
	}
	v.missing = loadModules(strings.Join(list, ""))
}

func (v *vm) openLayers(u *custody.Unlocked, cfg guestwire.Config) error {
	layers := disks.ListLayers(guestconfig.Pack(&u.Spec, u.Pack), u.Base)
	if err := disks.MapLayers(layers, baseMount, deviceTime); err != nil {
		v.log.Error("modules", "err", v.missing)
		return err
	}
	settings := u.Network.Settings.Full()
	rules := firewall.Rules{Mesh: settings.Prefix4, Ports: slices.Clone(cfg.Expose), Locked: u.IsLocked()}
	for _, s := range cfg.Services {
		rules.Ports = append(rules.Ports, s.Config.Expose...)
	}
	rules.Ports = firewall.PortsOf(&u.Spec, rules.Ports)
	private := firewall.Names{Suffixes: []string{settings.Zone, names.Label(u.Launch.Owner)}, Mesh: settings.Prefix4}
	for _, alias := range cfg.Aliases {
		private.Aliases = append(private.Aliases, alias.Name)
	}
	guest.LoadModules(baseMount, firewall.Modules...)
	if err := firewall.Install(rules, private, v.log); err != nil {
		return fmt.Errorf("its packet filter: %w", err)
	}
	return nil
}

// openDisks writes to no disk until the guest has accepted all.
func (v *vm) openDisks(u *custody.Unlocked, hasVolumes bool) error {
	roles := []custody.DiskRole{custody.RootDisk}
	if hasVolumes {
		roles = append(roles, custody.VolumesDisk)
	}
	var accepted []*disks.Disk
	for _, role := range roles {
		device, err := disks.AwaitDevice(string(role), deviceTime)
		if err != nil {
			return err
		}
		d, err := disks.Inspect(device, role, v.keys)
		if err != nil {
			return err
		}
		accepted = append(accepted, d)
	}
	for i, d := range accepted {
		m, err := d.Mount(disksMount+string(roles[i]), baseMount, v.log)
		if err != nil {
			return err
		}
		v.mu.Lock()
		v.mounted = append(v.mounted, m)
		v.mu.Unlock()
	}
	return nil
}

func (v *vm) startAgent(init string) error {
	if err := v.startSite(); err != nil {
		return err
	}
	var result guestwire.GateResult
	err := json.NewEncoder(v.init).Encode(guestwire.GateOrder{Init: init})
	if err == nil {
		err = json.NewDecoder(v.init).Decode(&result)
	}
	if err == nil && result.Failure != "" {
		err = errors.New(result.Failure)
	}
	return err
}

func (v *vm) forEachDisk(f func(*disks.Mounted) error) (err error) {
	v.mu.Lock()
	all := v.mounted
	v.mu.Unlock()
	for _, m := range all {
		err = errors.Join(err, f(m))
	}
	return err
}

func (v *vm) flushDisks() error { return v.forEachDisk((*disks.Mounted).Flush) }
func (v *vm) markDisks() error  { return v.forEachDisk((*disks.Mounted).Mark) }

func (v *vm) logFile() string { return disksMount + string(custody.RootDisk) + "/output.log" }

// dialPort uses the address at which a node reaches an ordinary guest.
func (v *vm) dialPort(ctx context.Context, port int) (*net.TCPConn, error) {
	dialer := net.Dialer{Timeout: 10 * time.Second}
	c, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(guestwire.Address, strconv.Itoa(port)))
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

func (v *vm) setClock(now time.Time) error { return guest.StepClock(now) }

// startSite ends TLS for the life of the process, if the instance has a site. It takes the port before any
// program can.
func (v *vm) startSite() error {
	u, err := v.keys.Unlocked()
	if err != nil {
		return err
	}
	app, hasSite := reach.SitePort(&u.Spec)
	if !hasSite {
		return nil
	}
	s, err := guestsite.New(guestsite.Config{
		Guest: v.keys,
		DialApp: func(ctx context.Context) (net.Conn, error) {
			c, err := v.dialPort(ctx, app.Number)
			if err != nil {
				return nil, err
			}
			return c, nil
		},
	})
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp4", ":"+strconv.Itoa(reach.SiteTLSPort))
	if err != nil {
		return fmt.Errorf("its site: %w", err)
	}
	go func() { v.log.Error("the site has ended", "err", s.Run(context.Background(), l)) }()
	return nil
}
