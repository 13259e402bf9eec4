package fogvm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/u-root/u-root/pkg/cpio"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

func TestValidate(t *testing.T) {
	good := VM{ID: "a-0", Kernel: "k", Initrd: "i", Lowers: []string{"l"}, VCPU: 1, MemoryBytes: 128 << 20, DiskBytes: 64 << 20}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*VM){
		"empty id":          func(v *VM) { v.ID = "" },
		"path in id":        func(v *VM) { v.ID = "../etc" },
		"dot id":            func(v *VM) { v.ID = ".cache" },
		"comma in id":       func(v *VM) { v.ID = "a,readonly=off" },
		"no cpu":            func(v *VM) { v.VCPU = 0 },
		"too many cpus":     func(v *VM) { v.VCPU = 129 },
		"little memory":     func(v *VM) { v.MemoryBytes = 127 << 20 },
		"part of a MiB":     func(v *VM) { v.MemoryBytes++ },
		"no disk":           func(v *VM) { v.DiskBytes = 0 },
		"odd disk":          func(v *VM) { v.DiskBytes += 512 },
		"no rootfs":         func(v *VM) { v.Lowers = nil },
		"too many lowers":   func(v *VM) { v.Lowers = make([]string, guestwire.MaxLowers+1) },
		"no kernel":         func(v *VM) { v.Kernel = "" },
		"another init":      func(v *VM) { v.Guest.Init = "openrc" },
		"too much memory":   func(v *VM) { v.MemoryBytes = MaxMemory + 1<<20 },
		"newline in the id": func(v *VM) { v.ID = "a\nb" },
	} {
		v := good
		change(&v)
		if v.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestDetectAccel(t *testing.T) {
	broken := errors.New("/dev/kvm cannot run a VM: MSR")
	for _, c := range []struct {
		want    string
		try     error
		accel   string
		warning string // a substring
		fails   bool
	}{
		{"auto", nil, "kvm", "", false},
		{"", nil, "kvm", "", false},
		{"kvm", nil, "kvm", "", false},
		{"tcg", nil, "tcg", "", false},
		{"auto", fs.ErrNotExist, "tcg", "no /dev/kvm", false},
		{"auto", fs.ErrPermission, "tcg", "usermod -aG kvm", false},
		{"auto", errKVMDenied, "tcg", "chgrp kvm /dev/kvm", false},
		{"auto", broken, "tcg", "MSR", false},
		{"kvm", fs.ErrNotExist, "", "", true},
		{"kvm", broken, "", "", true},
		{"xen", nil, "", "", true},
	} {
		accel, warning, err := detectAccel(c.want, func() error { return c.try })
		if accel != c.accel || !strings.Contains(warning, c.warning) || (warning == "") != (c.warning == "") || (err != nil) != c.fails {
			t.Errorf("detectAccel(%q) after %v = %q, %q, %v", c.want, c.try, accel, warning, err)
		}
	}
}

// The test uses TCG, which every host has.
func TestProbeROM(t *testing.T) {
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		t.Skip("QEMU is not installed; scripts/setup.sh installs it")
	}
	rom := filepath.Join(t.TempDir(), "rom")
	must(t, os.WriteFile(rom, probeROM(), 0o600))
	cmd := exec.Command("qemu-system-x86_64", "-nodefaults", "-no-reboot", "-display", "none", "-machine", "q35",
		"-accel", "tcg", "-m", "16M", "-bios", rom, "-device", fmt.Sprintf("isa-debug-exit,iobase=%#x,iosize=1", probePort))
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil || cmd.ProcessState.ExitCode() != kvmProbeDone {
		t.Errorf("%v: %s", err, out)
	}
}

func TestInitramfs(t *testing.T) {
	dir := t.TempDir()
	binary, modules := filepath.Join(dir, "form-guest"), filepath.Join(dir, "modules.cpio")
	write := func(path, content string) {
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}
	write(binary, "ELF one")
	write(modules, "MODULES")
	cache := filepath.Join(dir, "cache")
	first, err := ensureInitramfs(cache, binary, modules)
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(first)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasSuffix(data, []byte("MODULES")) {
		t.Error("the initramfs does not end with the base's modules archive")
	}
	records, err := cpio.ReadAllRecords(cpio.Newc.Reader(bytes.NewReader(data)))
	if err != nil {
		t.Fatal(err)
	}
	archive := cpio.ArchiveFromRecords(records)
	init, ok := archive.Get("init")
	if !ok || init.Mode&0o7777 != 0o755 {
		t.Fatalf("no executable init: %v", records)
	}
	content, err := io.ReadAll(io.NewSectionReader(init, 0, int64(init.FileSize)))
	if err != nil || string(content) != "ELF one" {
		t.Errorf("init is %q, %v", content, err)
	}
	if _, ok := archive.Get("dev/console"); !ok {
		t.Error("no console")
	}

	var again bytes.Buffer
	if err := writeInitramfs(&again, binary, modules); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(again.Bytes(), data) {
		t.Error("two archives built from the same inputs differ")
	}
	if cached, err := ensureInitramfs(cache, binary, modules); err != nil || cached != first {
		t.Errorf("not cached: %s, %v", cached, err)
	}
	write(binary, "ELF two")
	second, err := ensureInitramfs(cache, binary, modules)
	if err != nil || second == first {
		t.Fatalf("a changed binary did not produce a new initramfs: %v", err)
	}
	if err := cleanCache(cache, map[string]bool{second: true}); err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(cache, "*"))
	if err != nil || len(left) != 1 || left[0] != second {
		t.Errorf("after cleaning: %v, %v", left, err)
	}
}

// The socket has mode 0600, and no path length limit.
func TestShimSocketInADeepFolder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("deep/", 40))
	must(t, os.MkdirAll(dir, 0o700))
	l, err := listenIn(dir, shimSocket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	info, err := os.Stat(filepath.Join(dir, shimSocket))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("socket: %v, %v", info, err)
	}
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		lc := newLineConn(c)
		var req shimRequest
		if err := lc.readLine(&req); err == nil {
			_ = lc.writeLine(shimReply{Error: "op " + req.Op})
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := openShim(ctx, dir, shimRequest{Op: opDial}); err == nil || !strings.Contains(err.Error(), "op dial") {
		t.Errorf("got %v", err)
	}
}
