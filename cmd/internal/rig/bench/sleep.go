package main

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchSleep asks the sleeping example for a page, in turn with starts of it from its pack's template, and with
// restores by a bare QEMU.
func benchSleep(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	pack := &startMode{name: "pack template", cfg: vmhost.Config{Templates: "on"}, known: vm, from: vmspec.PackTemplate}
	wake, sleeper := &startMode{name: "wake"}, vm
	sleeper.Sleep.After = time.Second
	var awake, asleep, restores []float64
	noteMemory := func(list *[]float64, cond func(vmspec.Status) bool) error {
		s, err := syncVM(ctx, wake.manager, sleeper, cond)
		bytes, unread := memoryOfVM(s)
		*list = append(*list, bytes/(1<<20))
		return errors.Join(err, unread)
	}
	err = withModes(ctx, e, []*startMode{pack, wake}, func() error {
		s, err := syncVM(ctx, wake.manager, sleeper, func(s vmspec.Status) bool { return s.Asleep })
		if err != nil {
			return err
		}
		bare, err := newBareVM(ctx, e, vm, wake.cfg.Dir, s.Accel)
		if err == nil {
			err = bare.saveExample(ctx, vm.Guest)
		}
		if err != nil {
			return err
		}
		hasNoQEMU := func(s vmspec.Status) bool { return s.Asleep && s.PID == 0 }
		for range 5 {
			if _, err := syncVM(ctx, wake.manager, sleeper, hasNoQEMU); err != nil {
				return err
			}
			// The shim frees its memory only after it has reported the sleep, so the reading waits for the other VM to
			// start and end.
			if err := errors.Join(pack.timeStart(ctx, vm), noteMemory(&asleep, hasNoQEMU)); err != nil {
				return err
			}
			seconds, err := bare.timeRestore(ctx)
			restores = append(restores, seconds)
			if err != nil {
				return err
			}
			began := time.Now()
			err = getPage(ctx, wake.manager, vm.ID)
			wake.answer = append(wake.answer, time.Since(began).Seconds())
			if err := errors.Join(err, noteMemory(&awake, func(s vmspec.Status) bool { return !s.Asleep })); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	e.logf("vm-sleep: first page after %.2f s, from a bare QEMU after %.2f s, and from a template after %.2f s; %.0f MiB asleep, and %.0f MiB awake",
		wake.answer, restores, pack.answer, asleep, awake)
	return map[string]float64{
		"vm-wake-ratio": median(wake.answer) / median(pack.answer), "vm-wake-bare-ratio": median(wake.answer) / median(restores),
		"vm-sleep-memory-ratio": median(asleep) / median(awake),
	}, nil
}

// memoryOfVM sums the PSS of a VM's keeper, shim and QEMU.
func memoryOfVM(s vmspec.Status) (sum float64, _ error) {
	shim, err := procfs.NewProc(s.ShimPID)
	if err != nil {
		return 0, err
	}
	stat, err := shim.Stat()
	for _, pid := range []int{stat.PPID, s.ShimPID, s.PID} {
		shim.PID = pid
		if pid != 0 {
			use, unread := shim.ProcSMapsRollup()
			sum, err = sum+float64(use.Pss), errors.Join(err, unread)
		}
	}
	return sum, err
}
