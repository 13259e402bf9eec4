// Package vmproc is the body of `formd vm DIR`, which is each process of a VM besides QEMU.
package vmproc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shim"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
)

// Run runs the VM of the run directory dir until it is stopped, it exits, or ctx ends. When the
// guest reboots, the VM gets a new QEMU. Run is the body of `formd vm DIR` and needs its own
// process, the keeper. It starts the program again, with the same arguments and almost no environment,
// and that call of Run becomes the shim. The shim and QEMU die with the keeper.
// SIGTERM and SIGHUP shut the guest down gracefully; SIGINT ends it at once.
func Run(ctx context.Context, dir string) error {
	release := newMemoryRelease()
	defer time.AfterFunc(10*time.Second, release).Stop()
	var err error
	switch os.Getenv(keeperwire.ShimVariable) {
	case "":
		err = keeper.Run(ctx, dir)
	case keeperwire.TemplateRole:
		err = shim.RunForTemplate(ctx)
	default:
		err = shim.Run(ctx, release)
	}
	if err != nil {
		return fmt.Errorf("shim: %w", err)
	}
	return nil
}

// newMemoryRelease returns a function that gives back what this process does not use. Most of that is left from the start
// of packages that only formd needs. The function also works once the process can open no file.
func newMemoryRelease() func() {
	program, unread := sleep.FindProgram()
	return func() {
		debug.FreeOSMemory()
		if err := errors.Join(unread, program.Unmap()); err != nil {
			slog.Debug("the program's pages stay mapped", "err", err)
		}
	}
}
