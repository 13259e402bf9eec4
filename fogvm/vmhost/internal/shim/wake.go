package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// takeRoom waits until the host can spare so many bytes, or ctx ends; see sleep.Room.
func (s *shim) takeRoom(ctx context.Context, bytes uint64) {
	for ok := true; ok; ok = wakeup.Sleep(ctx, idlePoll) {
		reply, _, err := s.keeper(keeperwire.Request{Op: keeperwire.AskTakeRoom, Bytes: bytes})
		if err != nil {
			s.log.Warn("cannot tell whether the host has room; starting anyway", "err", err)
		}
		lacks := err == nil && !reply.HasRoom
		s.updateStatus(func(st *vmspec.Status) {
			if lacks {
				st.SetReason(codes.Other, "it waits until its host has enough free memory")
			} else if st.AwaitsRoom {
				st.SetReason("", "")
			}
			st.AwaitsRoom = lacks
		})
		if !lacks {
			return
		}
	}
}

// loadGuest gives QEMU the image, and reports whether the guest runs. It does not if only a copy of its disks was needed.
func (s *shim) loadGuest(ctx context.Context, m *qemuProcess, g *savedGuest) (runs bool, err error) {
	own, err := m.describeMachine(ctx, g.machine.Accel)
	if err != nil {
		return false, err
	} else if own.CheckFits(g.machine) != nil {
		return false, errors.New("the host has another version of QEMU now")
	}
	s.mu.Lock()
	bitmaps := g.bitmaps
	s.mu.Unlock()
	if err := m.loadMemory(ctx, &g.image); err != nil {
		return false, err
	}
	if err := m.restoreBitmaps(ctx, bitmaps); err != nil {
		return false, err
	}
	s.takeRoom(ctx, 0)
	if !s.gate.ServeCopies(ctx) {
		bitmaps, err := m.saveBitmaps(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		g.bitmaps = bitmaps
		return false, err
	}
	s.dropImage() // first, because old memory would corrupt a disk that the guest has changed since
	return true, m.resumeAfterMove()
}

func (s *shim) dropImage() {
	if g := s.saved.Swap(nil); g != nil {
		go g.image.File.Close() // freeing its blocks takes a while
	}
}

// restoreBitmaps brings the bitmaps of an image up to date with the copies that were made during the sleep.
func (m *qemuProcess) restoreBitmaps(ctx context.Context, b savedBitmaps) error {
	loaded, err := m.countChanges(ctx)
	marks := maps.Clone(b.marks)
	for disk := range marks { // any order: independent
		bitmap := map[string]any{"node": disk, "name": sinceBitmap}
		switch _, exists := loaded[disk]; {
		case exists && b.isClean[disk]:
			err = errors.Join(err, m.copyCommand("block-dirty-bitmap-clear", bitmap, nil))
		case b.isClean[disk]:
			bitmap["granularity"] = blocks.Size
			err = errors.Join(err, m.copyCommand("block-dirty-bitmap-add", bitmap, nil))
		case !exists:
			delete(marks, disk)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.marks.Since, m.marks.Repairs = marks, b.repairs
	return err
}

// countChanges returns the changed bytes of each disk that has a bitmap.
func (m *qemuProcess) countChanges(ctx context.Context) (map[string]int64, error) {
	var nodes []struct {
		Name    string `json:"node-name"`
		Bitmaps []struct {
			Name  string
			Count int64
		} `json:"dirty-bitmaps"`
	}
	changed := map[string]int64{}
	err := m.qmp.Query(ctx, "query-named-block-nodes", map[string]any{"flat": true}, &nodes)
	for _, n := range nodes {
		for _, b := range n.Bitmaps {
			if b.Name == sinceBitmap {
				changed[n.Name] = b.Count
			}
		}
	}
	return changed, err
}

// followWokenGuest is the part of bootOnce that wakes a guest, and talks to its agent.
func (s *shim) followWokenGuest(ctx context.Context, m *qemuProcess, g *savedGuest) {
	switch runs, err := s.loadGuest(ctx, m, g); {
	case err != nil:
		m.kill(err.Error())
	case !runs:
		m.kill(endedForSleep)
	default:
		admitted := make(chan struct{})
		go func() {
			defer close(admitted)
			s.admitAfterWake(ctx, m)
		}()
		s.followMovedAgent(ctx, m.agent, g.guest)
		<-admitted
	}
}

// admitAfterWake opens the gate once the guest's clock is right.
func (s *shim) admitAfterWake(ctx context.Context, m *qemuProcess) {
	waiting, cancel := context.WithTimeout(ctx, sleep.Patience)
	defer cancel()
	for {
		_, err := s.connectedAgent()
		if err == nil {
			err = s.setClock(waiting)
		}
		if err == nil {
			break
		} else if !wakeup.Sleep(waiting, 5*time.Millisecond) {
			m.kill("the guest did not answer after its sleep: " + err.Error())
			return
		}
	}
	by := s.openGate(ctx)
	s.log.Info("the VM has woken", "by", by)
	s.updateStatus(func(st *vmspec.Status) { st.Asleep, st.WokenBy, st.Wakes = false, by, st.Wakes+1 })
}

// setClock repeats a slow attempt, which leaves the clock as far behind as it took.
func (s *shim) setClock(ctx context.Context) (err error) {
	for range 3 {
		now := time.Now()
		if err = s.runInGuest(ctx, guestwire.WakeCommand(now)); err != nil || time.Since(now) < time.Second {
			break
		}
	}
	return err
}

// resumeGuest continues a guest whose sleep was called off.
func (s *shim) resumeGuest(ctx context.Context, m *qemuProcess) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return cmp.Or(m.resumeAfterMove(), s.setClock(ctx))
}

func (s *shim) openGate(ctx context.Context) (by string) {
	s.gate.Postpone(sleep.LeastIdle)
	defer s.mesh.Release(ctx)
	return s.gate.Open()
}

// admitAfterBoot begins the idle time when a boot has ended. If that boot replaces a lost image, requests have waited for it.
func (s *shim) admitAfterBoot(ctx context.Context) {
	if _, isClosed := s.gate.State(); !isClosed && !s.gate.AwaitRule(ctx) {
		return
	}
	waiting, cancel := context.WithTimeout(ctx, sleep.Patience)
	defer cancel()
	for s.currentStatus().Phase == vmspec.Launching && wakeup.Sleep(waiting, idlePoll) {
	}
	s.takeRoom(ctx, 0)
	if ctx.Err() == nil {
		s.gate.NoteWork()
		s.openGate(ctx)
	}
}

// afterFailedWake makes the next QEMU boot.
func (s *shim) afterFailedWake(why error) {
	s.dropImage()
	s.reportSleepProblem(fmt.Errorf("it boots, because its saved memory is lost: %w", why))
}
