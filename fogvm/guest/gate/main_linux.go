package gate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/confidential/attest/guestreport"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/rootnode"
)

// Main is the main function of the gate's process, and does not return. Descriptor 3 leads to process 1.
func Main() {
	log := slog.New(slog.NewTextHandler(os.Stderr, nil)).With("process", "gate")
	power, err := serveVM(log)
	if err != nil {
		log.Error("start", "err", err)
	}
	log.Error("end the VM", "err", EndVM(power))
	os.Exit(1) // process 1 or the agent tries too
}

func serveVM(log *slog.Logger) (guestwire.Power, error) {
	unix.CloseOnExec(3)
	signal.Notify(make(chan os.Signal, 1)) // catch every signal, and drop it
	err := errors.Join(unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0), os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0))
	if err != nil {
		return guestwire.Power{}, err
	}
	list, err := os.ReadFile(guestwire.ModuleList)
	if err != nil {
		return guestwire.Power{}, err
	}
	control, forDisks, _ := strings.Cut(string(list), "# disks\n")
	modules := loadModules(control)
	port, err := openPort()
	if err != nil {
		return guestwire.Power{}, errors.Join(err, modules)
	}
	line, err := os.ReadFile("/proc/cmdline") // the firmware has checked it
	if err != nil {
		return guestwire.Power{}, err
	}
	cfg := custody.GuestConfig{Report: askProcessor}
	if slices.Contains(strings.Fields(string(line)), rootnode.TEEVariable+"="+rootnode.TEESimulated) {
		cfg.Report = nil
	}
	keys := custody.NewGuest(cfg)
	g := newGate(&vm{keys: keys, log: log, init: os.NewFile(3, "process 1"), diskModules: forDisks}, keys, log)
	ctx := context.Background()
	err = errors.Join(
		serveRoot(guestwire.GateSocket, log, func(c net.Conn) error { return g.serveAgent(ctx, c) }),
		serveRoot(guestwire.GateEndSocket, log, func(net.Conn) error { g.finish(ctx); return nil }),
	)
	if err != nil {
		return guestwire.Power{}, err
	}
	return g.run(ctx, port, guest.SystemInfo()), nil
}

// serveRoot serves the connections of root to a socket, one at a time, for the life of the process.
func serveRoot(name string, log *slog.Logger, serve func(net.Conn) error) error {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: name})
	if err != nil {
		return err
	}
	go func() {
		for {
			c, err := l.AcceptUnix()
			if err != nil {
				time.Sleep(time.Second) // until memory or descriptors are free again
				continue
			}
			if err = guest.CheckRootPeer(c); err == nil {
				err = serve(c)
			}
			c.Close()
			if err != nil {
				log.Warn("connection ended", "socket", name, "err", err)
			}
		}
	}()
	return nil
}

// askProcessor implements custody.GuestConfig.Report on real hardware.
func askProcessor(data [64]byte) ([]byte, error) {
	list, err := os.ReadFile(guestwire.ModuleList + "-tee")
	if err != nil {
		return nil, err
	}
	modules := loadModules(string(list))
	var report []byte
	if err = unix.Mount("configfs", "/sys/kernel/config", "configfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err == nil {
		report, err = guestreport.Report(data)
	}
	if err != nil {
		return nil, errors.Join(err, modules)
	}
	return report, nil
}

// loadModules loads the modules of the initramfs that a list names. It continues after a failure: some need
// a certain processor, and the effect of a missing one shows later.
func loadModules(list string) (all error) {
	for line := range strings.Lines(list) {
		name := strings.TrimSpace(line)
		if name == "" || name[0] == '#' {
			continue
		}
		if !filepath.IsAbs(name) {
			name = filepath.Join(filepath.Dir(guestwire.ModuleList), name)
		}
		f, err := os.Open(name)
		if err == nil {
			err = unix.FinitModule(int(f.Fd()), "", 0)
			f.Close()
		}
		if err != nil && !errors.Is(err, unix.EEXIST) {
			all = errors.Join(all, fmt.Errorf("load %s: %w", filepath.Base(name), err))
		}
	}
	return all
}

// deviceTime limits the wait for a device whose driver is loaded.
const deviceTime = 30 * time.Second

// openPort does not share the agent's function, so that a test can prove that the program lacks that one.
func openPort() (*os.File, error) {
	for end := time.Now().Add(deviceTime); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		names, _ := filepath.Glob("/sys/class/virtio-ports/*/name") // fails only for a bad pattern
		for _, file := range names {
			if name, err := os.ReadFile(file); err == nil && strings.TrimSpace(string(name)) == guestwire.PortName {
				return os.OpenFile("/dev/"+filepath.Base(filepath.Dir(file)), os.O_RDWR, 0)
			}
		}
	}
	return nil, fmt.Errorf("no virtio-serial port %s after %s", guestwire.PortName, deviceTime)
}
