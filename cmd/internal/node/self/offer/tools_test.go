package offer

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// A node that cannot format a disk offers nothing, and doctor names the missing package.
func TestANodeWithoutItsProgramsOffersNothing(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	install := func(name string) {
		nodetest.WriteFile(t, filepath.Join(dir, name), []byte("#!/bin/sh\n"), 0o755)
	}
	c := config.Config{Data: dir, VMDriver: vmhost.DriverQEMU, CPUs: 2, Memory: 1 << 30, Disk: 10 << 30}
	want := crdt.Resources{CPUs: 2, Memory: 1 << 30, Disk: 10 << 30}
	install("qemu-system-x86_64")
	if got, err := Measure(c); err != nil || got != (crdt.Resources{}) {
		t.Errorf("without mkfs.ext4 the node offers %+v, %v; want nothing", got, err)
	}
	if checks := ToolChecks(); checks[0].State != "ok" || checks[1].State != "fail" || !strings.Contains(checks[1].Fix, "apt-get install e2fsprogs") {
		t.Errorf("doctor: %+v", checks)
	}
	install("mkfs.ext4")
	if got, err := Measure(c); err != nil || got != want {
		t.Errorf("with all programs installed the node offers %+v, %v; want %+v", got, err, want)
	}
}
