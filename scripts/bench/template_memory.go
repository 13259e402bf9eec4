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
	"time"

	"github.com/formthefog/formation/fogvm"
)

func init() {
	register(measurement{
		Figures: []figure{{Name: "vm-template-memory-ratio", Unit: "x", Target: 0.4, AtMost: true}},
		Run:     benchTemplateMemory,
	})
}

// benchTemplateMemory compares the guest RAM of four machines from the example's template
// with that of four that booted, once each has served a page.
func benchTemplateMemory(ctx context.Context, e *env) (map[string]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	boot := &startWay{name: "boot", cfg: fogvm.Config{Templates: "off"}}
	pack := &startWay{name: "pack", cfg: fogvm.Config{Templates: "on"}, known: vm, from: fogvm.PackTemplate}
	var booted, clones guestRAM
	err = withWays(ctx, e, []*startWay{boot, pack}, func() (err error) {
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

// guestRAM is what the memory of guests takes of their host, in MiB.
type guestRAM struct {
	share    float64 // all pages that they have touched; a shared one counts once
	own      float64 // those that they have written to
	template float64 // all pages of their template, touched or not
}

func ramOfFour(ctx context.Context, w *startWay, vm fogvm.VM) (ram guestRAM, err error) {
	var four []fogvm.VM
	for i := range 4 {
		vm.ID = fmt.Sprint("bench-", i)
		four = append(four, vm)
	}
	list, err := syncAll(ctx, w.manager, four, func(s fogvm.Status) bool { return s.Ready })
	for _, s := range list {
		err = errors.Join(err, startedFrom(s, w.from), getPage(ctx, w.manager, s.ID))
	}
	for _, s := range list {
		err = errors.Join(err, ram.add(s.PID, vm.MemoryBytes))
	}
	return ram, errors.Join(err, endVMs(ctx, w.manager))
}

// add counts the mapping of a QEMU that has the size of its guest's memory.
func (r *guestRAM) add(pid int, size uint64) error {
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
			inside = kib<<10 == size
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
			continue // closed since, or another file
		}
		var info syscall.Stat_t
		if err := syscall.Stat(file, &info); err != nil {
			return err
		}
		r.template = max(r.template, float64(info.Blocks*512>>20))
	}
	return err
}
