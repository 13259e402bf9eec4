package keeper

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/internal/wakeup"
)

// keptUsage is a keeper's meter. The keeper measures the processes and the bridge itself, and learns the
// rest from the shim.
type keptUsage struct {
	mu        sync.Mutex
	meter     *meter.Meter // nil before the first measurement
	shim      keeperwire.ShimUsage
	isReady   bool
	card      *guestnet.OpenCard // whose traffic is cardNow
	cardNow   meter.Counters
	cardsPast meter.Counters // of earlier boots
}

// lockMeter returns the meter, with k.usage.mu held.
func (k *keeper) lockMeter() *meter.Meter {
	k.usage.mu.Lock()
	if k.usage.meter == nil {
		k.usage.meter, k.usage.shim.IsAway = rundir.NewMeter(k.spec.VM, meter.Measured), k.spec.Arrival != nil
	}
	return k.usage.meter
}

func (k *keeper) noteReady(isReady bool) {
	m := k.lockMeter()
	defer k.usage.mu.Unlock()
	k.usage.isReady = isReady
	m.SetState(!k.usage.shim.IsAway, isReady)
}

func (k *keeper) noteShimUsage(u keeperwire.ShimUsage) meter.Reading {
	m := k.lockMeter()
	m.SetState(!u.IsAway, k.usage.isReady)
	k.usage.shim = u
	k.usage.mu.Unlock()
	return k.measure().Reading()
}

// measure brings the meter up to date.
func (k *keeper) measure() *meter.Meter {
	k.vm.mu.Lock()
	card := k.vm.bridge
	k.vm.mu.Unlock()
	m, u := k.lockMeter(), &k.usage
	defer u.mu.Unlock()
	if card != u.card {
		u.card, u.cardNow, u.cardsPast = card, meter.Counters{}, u.cardsPast.Plus(u.cardNow)
	}
	if card != nil {
		received, sent := card.Traffic()
		u.cardNow = u.cardNow.Max(meter.Counters{Received: received, Sent: sent})
	}
	// A child that ends between these steps is missed once, and never counted twice.
	cpu, err := meter.OwnCPU()
	var resident uint64
	for _, pid := range []int{k.shimPID, k.qemuPID()} { // the memory is QEMU's
		var used time.Duration
		var failure error
		if used, resident, failure = meter.MeasureProcess(pid); !errors.Is(failure, fs.ErrNotExist) && !errors.Is(failure, syscall.ESRCH) {
			cpu, err = cpu+used, errors.Join(err, failure)
		}
	}
	if err != nil {
		k.log.Warn("cannot measure the VM", "err", err)
	}
	counters := u.shim.Traffic.Plus(u.cardsPast).Plus(u.cardNow)
	counters.CPU = cpu
	m.Record(counters, resident)
	return m
}

// keepMeasuring saves the first reading at once, because the Manager believes only a run that is saved.
func (k *keeper) keepMeasuring(ctx context.Context) {
	for savedAt := (time.Time{}); ; {
		m := k.measure()
		if time.Since(savedAt) >= keeperwire.SaveUsageInterval {
			isSaved, err := m.Save(rundir.UsageDirOf(k.dir))
			k.logUnsavedUsage(err)
			if isSaved {
				savedAt = time.Now()
			}
		}
		if !wakeup.Sleep(ctx, keeperwire.MeasureInterval) {
			return
		}
	}
}

// endMeasuring saves the last reading, after the shim and QEMU have ended.
func (k *keeper) endMeasuring() { k.logUnsavedUsage(k.measure().End(rundir.UsageDirOf(k.dir))) }

func (k *keeper) logUnsavedUsage(err error) {
	if err != nil {
		k.log.Error("cannot save what the VM has used", "err", err)
	}
}
