//go:build linux

// Command form-guest is process 1 of every Formation guest: the initramfs starts it as /init. If
// the pack uses systemd, form-guest runs beside it as the agent, and again at the end of shutdown.
package main

import (
	"fmt"
	"log/slog"
	"os"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guest/guestmesh"
	"github.com/formthefog/formation/fogvm/guest/unitfiles"
)

func main() {
	guest.RunHelper()
	if os.Args[0] == guest.BesideProcessName {
		guest.RunBesideSystemd(newMesh)
	}
	if len(os.Args) == 2 && os.Args[1] == unitfiles.SuccessorArg {
		fmt.Fprintln(os.Stderr, "form-guest:", guest.BecomeSuccessor())
		os.Exit(1)
	}
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "form-guest: runs as process 1 of a guest (see ARCHITECTURE.md); nothing to do here")
		os.Exit(2)
	}
	if os.Args[0] == "/shutdown" && len(os.Args) > 1 { // systemd's last step
		guest.FinishShutdown(os.Args[1])
	}
	guest.Init(newMesh)
}

func newMesh(dir string, log *slog.Logger) guest.Mesh {
	return guestmesh.New(guestmesh.Config{Dir: dir, Open: guestmesh.OpenKernel, Names: guestmesh.ServeNames, Log: log})
}
