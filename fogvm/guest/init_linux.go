package guest

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// meshHome is outside the root file system, for the same reasons as guestwire.HostKeyPath.
const meshHome = guestwire.DiskHome + "/mesh"

// consoleFile stays the guest's console when captureOwnOutput has replaced standard error.
var consoleFile = sync.OnceValue(func() *os.File {
	fd, err := unix.FcntlInt(2, unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return os.Stderr
	}
	return os.NewFile(uintptr(fd), "console")
})

func consoleLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(consoleFile(), &slog.HandlerOptions{
		// The kernel already adds a time to console lines.
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	}))
}

// Init is the main function of form-guest as process 1, and does not return. It boots the guest
// from the initramfs, serves the host, and shuts the VM down. If the pack wants systemd as process
// 1, a separate process serves the host. mesh creates the Mesh, which keeps its state in dir.
func Init(mesh func(dir string, log *slog.Logger) Mesh) {
	log := consoleLogger()
	failed := boot(log)
	if failed != nil {
		log.Error("boot", "err", failed)
		if os.Getenv(guestwire.TemplateVariable) != "" {
			os.Exit(1) // the VM ends, and the host boots it again without a template
		}
	}
	var power guestwire.Power
	var err error
	if failed == nil && os.Getenv(guestwire.InitVariable) == guestwire.InitSystemd && isProgram(systemdPath) {
		power, err = becomeSystemd(log)
	} else {
		a := newAgent(log, mesh(meshHome, log))
		if failed != nil {
			a.updateCondition(func(c *condition) { c.configErr = fmt.Errorf("guest could not boot: %w", failed) })
		}
		log.Info("agent up", "uptime_ms", uptimeMillis())
		power, err = a.run(context.Background(), linkByPort)
	}
	if err != nil {
		log.Error("agent", "err", err)
	}
	if err := powerOff(power); err != nil {
		log.Error("power off", "err", err)
	}
	// When process 1 exits, the kernel panics, which also ends the VM.
	os.Exit(1)
}

func isProgram(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// boot leaves the initramfs, mounts the root file system and configures the network.
func boot(log *slog.Logger) error {
	if err := prepareInit(log); err != nil {
		return err
	}
	modules := loadModules()
	var wake guestwire.Wake
	var layers layerMounts
	if os.Getenv(guestwire.TemplateVariable) != "" {
		var err error
		if wake, layers, err = waitInTemplate(); err != nil {
			return err
		}
	}
	found, err := waitForDisks("/sys", wake.Disks, 10*time.Second)
	if err != nil {
		return fmt.Errorf("%w (modules: %v)", err, modules)
	}
	if modules != nil {
		log.Warn("modules", "err", modules)
	}
	return enterRoot(found, layers, log)
}

// prepareInit gives process 1 the kernel's file systems, its PATH and its limits.
func prepareInit(log *slog.Logger) error {
	if err := mountKernel(); err != nil {
		return err
	}
	// The limit that systemd gives its services.
	limit := &unix.Rlimit{Cur: 1024, Max: 524288}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, limit); err != nil {
		log.Warn("raise file limit", "err", err)
	}
	return os.Setenv("PATH", login.DefaultPath)
}

// enterRoot is the part of the boot that needs the disks. It mounts the layers unless a template has.
func enterRoot(found map[string]string, layers layerMounts, log *slog.Logger) (err error) {
	if layers.root == nil {
		if layers, err = mountLayers(found); err != nil {
			return err
		}
	}
	if err := mountRoot(found, layers.root, log); err != nil {
		return err
	}
	if err := switchRoot(layers); err != nil {
		return fmt.Errorf("switch root: %w", err)
	}
	base := "/"
	if layers.isImage() {
		base = toolboxRoot
		if err := tuneForImage(); err != nil {
			return err
		}
	}
	if err := mountSystem(base); err != nil {
		return err
	}
	if err := configureNetwork(); err != nil {
		// The agent can still reach the host without a network, so continue.
		log.Error("network", "err", err)
	}
	return nil
}
