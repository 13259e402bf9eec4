package vmhost

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/internal/wakeup"
)

// VMCost is the memory, in bytes, that a VM takes on its host besides its guest's.
const VMCost = pressure.VMCost

// Shortage tells whether the host lacks memory.
type Shortage = pressure.Shortage

// HostMemory returns the bytes that the machine has, or the container in which the VMs run.
func HostMemory() (uint64, error) {
	m, err := cgroup.ReadHostMemory()
	return m.Total, err
}

// MemoryShortage returns the present state. Changed reports a new one.
func (m *Manager) MemoryShortage() Shortage {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shortage
}

// IsCrowded reports whether the host lacks the memory for another visitor, beside so many open connections. It
// always has room for a few, so that its sites stay up.
func (m *Manager) IsCrowded(open int) bool {
	const few = 512
	if open < few {
		return false
	}
	m.crowdCheck.Do(func() {
		host, err := m.hyp.measureMemory() // watchMemory logs the error
		m.isCrowded.Store(err == nil && host.IsCrowded())
	})
	return m.isCrowded.Load()
}

// watchMemory carries out the orders of package pressure until ctx ends. It never waits for a VM.
func (m *Manager) watchMemory(ctx context.Context) {
	var judge pressure.Judge
	var calls sync.WaitGroup
	defer calls.Wait()
	began, toldAt := time.Now(), time.Time{}
	for wait := pressure.TellEvery; wakeup.Sleep(ctx, wait); {
		host, err := m.hyp.measureMemory()
		if err != nil {
			m.log.Warn("cannot measure the host's memory", "err", err)
			wait = time.Minute
			continue
		}
		guests, workers := m.measureGuests()
		if m.cfg.OfferedMemory != nil {
			host.Offered = int64(m.cfg.OfferedMemory())
		}
		host.IsAwaited = slices.ContainsFunc(m.List(), func(s vmspec.Status) bool { return s.AwaitsRoom || s.Next != nil && s.Next.AwaitsRoom })
		o := judge.Decide(time.Since(began), host, guests)
		for _, name := range o.Hurry {
			calls.Go(func() { workers[name].tellOfMemory(ctx, shimwire.Request{Op: shimwire.OpHurry}) })
		}
		if w := workers[o.Stop.ID]; w != nil {
			w.stopForMemory(ctx, &calls, o)
		}
		if time.Since(toldAt) >= pressure.TellEvery {
			toldAt = time.Now()
			for name, bytes := range o.Headroom { // any order: independent
				calls.Go(func() { workers[name].tellOfMemory(ctx, shimwire.Request{Op: shimwire.OpHeadroom, Headroom: bytes}) })
			}
		}
		m.setShortage(o.Shortage)
		wait = o.Wait
	}
}

func (*qemuHypervisor) measureMemory() (pressure.Host, error) { return cgroup.ReadPressure() }

func (*qemuHypervisor) measureResident(st vmspec.Status) (uint64, error) {
	_, bytes, err := meter.MeasureProcess(st.PID)
	return bytes, err
}

func (m *Manager) measureGuests() (guests []pressure.Guest, byID map[string]*worker) {
	m.mu.Lock()
	workers, desired := m.allWorkers(), m.desired
	m.mu.Unlock()
	byID = map[string]*worker{}
	for _, w := range workers {
		st := w.currentStatus()
		resident, err := m.hyp.measureResident(st)
		if err != nil || w.currentVM() == nil || st.Asleep {
			continue // it does not run
		}
		byID[w.name] = w
		g := pressure.Guest{
			ID: w.name, Reserved: int64(st.Size.MemoryBytes - st.Size.BorrowedBytes), Borrowed: int64(st.Size.BorrowedBytes), Resident: int64(resident),
			CanMove: desired[w.name].Copied, Stops: st.Phase == vmspec.Stopping,
		}
		if w.sleepRule().After > 0 {
			g = g.AsSleeper(int64(idle.Share(uint64(g.Reserved))), time.Since(st.AgentAt))
		}
		guests = append(guests, g)
	}
	return guests, byID
}

func (m *Manager) setShortage(s Shortage) {
	m.mu.Lock()
	before := m.shortage
	m.shortage = s
	m.mu.Unlock()
	if s != before {
		m.log.Warn("a shortage of memory has begun, changed or ended", "short", s.IsShort, "should_move", s.Sheds)
		wakeup.Send(m.changed)
	}
	if s.Sheds != before.Sheds && s.Sheds != "" {
		m.emitEvent(Event{ID: s.Sheds, Kind: BorrowsTooMuch})
	}
}

func (w *worker) tellOfMemory(ctx context.Context, req shimwire.Request) {
	ctx, cancel := context.WithTimeout(ctx, pressure.TellEvery)
	defer cancel()
	if inst := w.currentVM(); inst != nil {
		if err := inst.call(ctx, req); err != nil {
			w.m.log.Debug("cannot tell a guest of the host's memory", "instance", w.id, "err", err) // it boots
		}
	}
}

// stopForMemory ends the VM in the background. The worker starts it again, as after a failure.
func (w *worker) stopForMemory(ctx context.Context, calls *sync.WaitGroup, o pressure.Orders) {
	w.mu.Lock()
	defer w.mu.Unlock()
	inst := w.inst
	if inst == nil || w.starved != "" && !o.Kill {
		return
	}
	if w.starved == "" {
		w.starved = fmt.Sprintf("its host ran out of memory: it used %d MiB, and has reserved %d MiB; set mem_limit to reserve more",
			o.Stop.Resident>>20, o.Stop.Reserved>>20)
	}
	calls.Go(func() {
		if err := inst.call(ctx, shimwire.Request{Op: shimwire.OpStop, Force: o.Kill}); err != nil && !errors.Is(err, ErrNotRunning) && ctx.Err() == nil {
			w.m.log.Error("cannot stop a VM to free memory", "instance", w.id, "err", err)
		}
	})
}
