//go:build linux

package main

import (
	"debug/elf"
	"debug/gosym"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// readFunctions returns the table of a program's functions, which even a stripped program has.
func readFunctions(t *testing.T, path string) *gosym.Table {
	f, err := elf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	lines, err := f.Section(".gopclntab").Data()
	if err != nil {
		t.Fatal(err)
	}
	table, err := gosym.NewTable(nil, gosym.NewLineTable(lines, f.Section(".text").Addr))
	if err != nil {
		t.Fatal(err)
	}
	return table
}

func TestProgramHasNoCodeThatObeysItsHost(t *testing.T) {
	testtier.NeedSlow(t)
	dir := t.TempDir()
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", dir, ".", "../form-guest")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ordinary, confidential := readFunctions(t, filepath.Join(dir, "form-guest")), readFunctions(t, filepath.Join(dir, "form-guest-confidential"))
	const agent = "fogvm/guest."
	for _, name := range []string{
		agent + "Init", agent + "linkByPort", agent + "openPort", agent + "rejoinHost", agent + "waitInTemplate",
		agent + "runPreload", agent + "reseedKernel", "fogvm/guestwire.ServeHosts",
	} {
		name = "github.com/formthefog/formation/" + name
		if ordinary.LookupFunc(name) == nil {
			t.Errorf("form-guest lacks %s too, so its absence proves nothing", name)
		}
		if confidential.LookupFunc(name) != nil {
			t.Errorf("form-guest-confidential has %s", name)
		}
	}
}
