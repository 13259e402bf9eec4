//go:build linux

// Command form-guest-confidential is process 1 of a confidential guest, its gate and its agent. It is a program
// of its own, so that no variable, file or message can make it obey its host as form-guest does.
package main

import (
	"fmt"
	"log/slog"
	"os"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guest/gate"
	"github.com/formthefog/formation/fogvm/guest/guestmesh"
)

func main() {
	err := guest.BehindGate{RunGate: gate.Main, Mesh: newMesh, EndVM: gate.EndVM}.Main()
	fmt.Fprintln(os.Stderr, "form-guest-confidential:", err)
	os.Exit(2)
}

func newMesh(dir string, log *slog.Logger) guest.Mesh {
	return guestmesh.New(guestmesh.Config{Dir: dir, Open: guestmesh.OpenKernel, Names: guestmesh.ServeNames, Log: log})
}
