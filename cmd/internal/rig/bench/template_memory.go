package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchTemplateMemory compares the guest RAM of four VMs from the example's template with that of
// four booted VMs, after each has served a page.
func benchTemplateMemory(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	boot := &startMode{name: "boot", cfg: vmhost.Config{Templates: "off"}}
	pack := &startMode{name: "pack", cfg: vmhost.Config{Templates: "on"}, known: vm, from: vmspec.PackTemplate}
	var booted, clones guestRAM
	err = withModes(ctx, e, []*startMode{boot, pack}, func() (err error) {
		if booted, err = ramOfFour(ctx, boot, vm); err == nil {
			clones, err = ramOfFour(ctx, pack, vm)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	e.logf("vm-template-memory: four booted %.0f MiB; four clones %.0f MiB, %.0f of them their own; the whole template %.0f MiB",
		booted.share, clones.share, clones.own, clones.template)
	return map[string]float64{"vm-template-memory-ratio": clones.share / booted.share}, nil
}

// guestRAM is the host memory that guests use, in MiB.
type guestRAM struct {
	share    float64 // all touched pages; a shared page counts once
	own      float64 // written pages
	template float64 // all pages of their template, touched or not
}

func ramOfFour(ctx context.Context, w *startMode, vm vmspec.VM) (ram guestRAM, err error) {
	var four []vmspec.VM
	for i := range 4 {
		vm.ID = fmt.Sprint("bench-", i)
		four = append(four, vm)
	}
	list, err := syncAll(ctx, w.manager, four, func(s vmspec.Status) bool { return s.Ready })
	for _, s := range list {
		err = errors.Join(err, startedFrom(s, w.from), getPage(ctx, w.manager, s.ID))
	}
	for _, s := range list {
		err = errors.Join(err, ram.addProcess(s.PID, vm.MemoryBytes))
	}
	return ram, errors.Join(err, endVMs(ctx, w.manager))
}

// addProcess adds the one mapping of a QEMU process that has the size of the guest's memory.
func (r *guestRAM) addProcess(pid int, size uint64) error {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	if err != nil {
		return err
	}
	inside, found := false, 0
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		if len(f) != 3 || f[2] != "kB" {
			continue
		}
		kib, err := strconv.ParseUint(f[1], 10, 64)
		switch {
		case err != nil:
			return err
		case f[0] == "Size:":
			inside = kib<<10 == size || (kib+8)<<10 == size // an emulated guest has 8 KiB less
		case inside && f[0] == "Pss:":
			r.share += float64(kib) / 1024
			found++
		case inside && f[0] == "Anonymous:":
			r.own += float64(kib) / 1024
		}
	}
	if found != 1 {
		return fmt.Errorf("QEMU has %d mappings of %d bytes", found, size)
	}
	return r.addTemplate(pid)
}

func (r *guestRAM) addTemplate(pid int) error {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, file := range files {
		if name, err := os.Readlink(file); err != nil || !strings.HasPrefix(name, "/memfd:template") {
			continue // already closed, or another file
		}
		var info syscall.Stat_t
		if err := syscall.Stat(file, &info); err != nil {
			return err
		}
		r.template = max(r.template, float64(info.Blocks*512>>20))
	}
	return err
}
