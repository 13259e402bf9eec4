package guest

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// meshHome is beside the root's own tree, as hostKeyPath is.
const meshHome = diskHome + "/mesh"

// console stays the guest's console when captureOwnOutput has replaced standard error.
var console = sync.OnceValue(func() *os.File {
	fd, err := unix.FcntlInt(2, unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return os.Stderr
	}
	return os.NewFile(uintptr(fd), "console")
})

// consoleLogger writes to the guest's console.
func consoleLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(console(), &slog.HandlerOptions{
		// The kernel stamps its console; a second clock in the lines only confuses.
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	}))
}

// Init is the main of form-guest as process 1. It boots the guest from the
// initramfs, serves the host and ends the machine; it does not return. Where the pack
// wants systemd as process 1, the agent serves the host as a process of its own. mesh
// makes it a peer on the mesh, whose state is to be kept in that folder of the disk.
func Init(mesh func(dir string, log *slog.Logger) Mesh) {
	log := consoleLogger()
	failed := boot(log)
	if failed != nil {
		log.Error("boot", "error", failed)
		if os.Getenv(TemplateVariable) != "" {
			os.Exit(1) // the machine ends, and its host boots it without a template
		}
	}
	var power Power
	var err error
	if failed == nil && os.Getenv(InitVariable) == InitSystemd && isProgram(systemdPath) {
		power, err = becomeSystemd(log)
	} else {
		a := newAgent(log, mesh(meshHome, log))
		if failed != nil {
			a.update(func(c *condition) { c.configErr = fmt.Errorf("guest could not boot: %w", failed) })
		}
		log.Info("agent up", "uptime_ms", uptimeMillis())
		power, err = a.run(context.Background())
	}
	if err != nil {
		log.Error("agent", "error", err)
	}
	if err := powerOff(power); err != nil {
		log.Error("power off", "error", err)
	}
	// Ending process 1 panics the kernel, which ends the machine too.
	os.Exit(1)
}

func isProgram(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// boot takes the machine from the initramfs to a running root with network.
func boot(log *slog.Logger) error {
	if err := mountKernel(); err != nil {
		return err
	}
	if err := os.Setenv("PATH", defaultPath); err != nil {
		return err
	}
	// What systemd gives its services.
	limit := &unix.Rlimit{Cur: 1024, Max: 524288}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, limit); err != nil {
		log.Warn("raise file limit", "error", err)
	}
	modules := loadModules()
	var wake Wake
	var layers layerMounts
	if os.Getenv(TemplateVariable) != "" {
		var err error
		if wake, layers, err = waitInTemplate(); err != nil {
			return err
		}
	}
	found, err := waitDisks("/sys", wake.Disks, 10*time.Second)
	if err != nil {
		return fmt.Errorf("%w (modules: %v)", err, modules)
	}
	if modules != nil {
		log.Warn("modules", "error", modules)
	}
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
		// Without network the agent still answers and can tell.
		log.Error("network", "error", err)
	}
	return nil
}
