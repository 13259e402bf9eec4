package disks

import (
	"bytes"
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

const patience = 20 * time.Second

// slowVM is a VM whose copies end only when the test lets them.
type slowVM struct {
	RunningVM
	started chan CopyRequest
	finish  func()
	mayEnd  chan struct{}
}

func (v *slowVM) CopyVolumes(ctx context.Context, r CopyRequest) (Copy, error) {
	v.started <- r
	select {
	case <-v.mayEnd:
		return v.RunningVM.CopyVolumes(ctx, r)
	case <-ctx.Done():
		return Copy{}, ctx.Err()
	}
}

func (h *testHost) slowDown(id string) *slowVM {
	v := &slowVM{started: make(chan CopyRequest, 100), mayEnd: make(chan struct{})}
	v.finish = sync.OnceFunc(func() { close(v.mayEnd) })
	h.change(id, func(r *Replica) { v.RunningVM, r.VM = r.VM, v })
	return v
}

// changesCopier is a VM that needs no room, like one that copies only its changes.
type changesCopier struct{ RunningVM }

func (v changesCopier) CopyVolumes(ctx context.Context, r CopyRequest) (Copy, error) {
	r.Room = math.MaxUint64
	return v.RunningVM.CopyVolumes(ctx, r)
}

func receive[T any](t *testing.T, what string, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(patience):
		t.Fatalf("still waiting for %s", what)
	}
	return value
}

// inBackground runs f, and delivers its error. The test waits for f at its end.
func inBackground(t *testing.T, f func() error) <-chan error {
	done := make(chan error, 1)
	var running sync.WaitGroup
	running.Go(func() { done <- f() })
	t.Cleanup(running.Wait)
	return done
}

func startCheckpoint(t *testing.T, s *Store, id, name string) <-chan error {
	return inBackground(t, func() error { return s.TakeCheckpoint(t.Context(), id, name, "") })
}

// fill writes a MiB of one byte to the start of a disk.
func fill(t *testing.T, disk string, b byte) {
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	must(t, err)
	_, err = f.Write(bytes.Repeat([]byte{b}, 1<<20))
	must(t, errors.Join(err, f.Sync(), f.Close()))
}

// twoVMs returns a Store with the VMs a-0 and b-0. Each has a MiB in its volumes.
func twoVMs(t *testing.T) (*Store, *testHost) {
	s, h := newTestStore(t, t.TempDir())
	fill(t, h.run(t, s, "a-0"), 1)
	fill(t, h.run(t, s, "b-0"), 1)
	return s, h
}

// limitSpace gives a Store's checkpoints a disk of the given size.
func limitSpace(s *Store, size uint64) {
	s.Free = func() (uint64, error) {
		// A walk misses a copy that gets its final name meanwhile. That can happen to only one of two.
		a, first := MeasureDisk(s.dir)
		b, second := MeasureDisk(s.dir)
		return size - min(size, max(a.Retained+a.Reclaimable, b.Retained+b.Reclaimable)), errors.Join(first, second)
	}
}

func TestLongCheckpointDelaysNoCheckpointOfAnotherVM(t *testing.T) {
	s, h := twoVMs(t)
	slow := h.slowDown("a-0")
	long := startCheckpoint(t, s, "a-0", "long")
	receive(t, "the long copy to start", slow.started)

	must(t, receive(t, "the other VM's checkpoints", inBackground(t, func() error {
		ctx, backup := t.Context(), new(bytes.Buffer)
		err := errors.Join(
			s.TakeCheckpoint(ctx, "b-0", "one", ""),
			s.SendCheckpoint(ctx, "b-0", "one", backup, func(int64) error { return nil }),
			s.ReceiveCheckpoint(ctx, "b-0", "back", "", backup),
			s.DropCheckpoint("b-0", "one"),
			s.RequestRestore("b-0", "back"))
		_, restored := s.PrepareVolumes(ctx, Start{ID: "b-0", StartID: StartID("1", 1)})
		return errors.Join(err, restored)
	})))

	impatient, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := s.TakeCheckpoint(impatient, "a-0", "second", ""); !errors.Is(err, context.DeadlineExceeded) || len(slow.started) > 0 {
		t.Errorf("a second checkpoint of the same VM did not wait: %v", err)
	}
	second := startCheckpoint(t, s, "a-0", "second")
	slow.finish()
	must(t, errors.Join(receive(t, "the long checkpoint", long), receive(t, "the next checkpoint of that VM", second)))
}

func TestLongAutomaticCheckpointDelaysNoneOfAnotherVM(t *testing.T) {
	s, h := twoVMs(t)
	s.checkpointEvery = 10 * time.Millisecond
	slow := h.slowDown("a-0")
	inBackground(t, func() error { return s.Run(t.Context()) })
	receive(t, "the long copy to start", slow.started)
	for round := range 3 {
		fill(t, filepath.Join(s.VolumesOf("b-0"), DiskFile), byte(2+round))
		testwait.Until(t, patience, "the other VM has one more checkpoint", func() bool { return len(names(t, s, "b-0")) > round })
	}
	if len(slow.started) > 0 {
		t.Error("a second copy of the slow VM started during the first")
	}
}

// The second copy waits. Then it gets the space that the first has left, if any.
func TestTwoCopiesThatFitOnlyAlone(t *testing.T) {
	for _, firstIsKept := range []bool{true, false} {
		s, h := twoVMs(t)
		limitSpace(s, 3<<19)
		a, b := h.slowDown("a-0"), h.slowDown("b-0")
		b.finish()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := inBackground(t, func() error { return s.TakeCheckpoint(ctx, "a-0", "one", "") })
		receive(t, "the first copy to start", a.started)
		second := startCheckpoint(t, s, "b-0", "one")
		if r := receive(t, "the second copy to be tried", b.started); r.Room >= 1<<20 {
			t.Fatalf("the second copy was offered %d bytes, which the first copy needs", r.Room)
		}
		if firstIsKept {
			a.finish()
		} else {
			cancel()
		}
		if err := receive(t, "the first copy", first); (err == nil) != firstIsKept {
			t.Fatalf("the first copy: %v", err)
		}
		err := receive(t, "the second copy", second)
		if firstIsKept && (err == nil || !strings.Contains(err.Error(), "to spare")) || !firstIsKept && err != nil {
			t.Errorf("first copy kept: %v; the second copy: %v", firstIsKept, err)
		}
		if s.space.bytes != 0 {
			t.Errorf("%d bytes stay reserved", s.space.bytes)
		}
	}
}

func TestCopyOfChangesDoesNotWaitForRoom(t *testing.T) {
	s, h := twoVMs(t)
	limitSpace(s, 3<<19)
	slow := h.slowDown("a-0")
	h.change("b-0", func(r *Replica) { r.VM = changesCopier{r.VM} })
	startCheckpoint(t, s, "a-0", "long")
	receive(t, "the long copy to start", slow.started)
	must(t, receive(t, "the copy of changes", startCheckpoint(t, s, "b-0", "one")))
}

func TestRestoreWaitsForTheRoomOfACopy(t *testing.T) {
	s, h := twoVMs(t)
	must(t, errors.Join(s.TakeCheckpoint(t.Context(), "b-0", "one", ""), s.RequestRestore("b-0", "one")))
	limitSpace(s, 5<<19)
	slow := h.slowDown("a-0")
	startCheckpoint(t, s, "a-0", "long")
	receive(t, "the long copy to start", slow.started)
	impatient, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := s.PrepareVolumes(impatient, Start{ID: "b-0", StartID: StartID("1", 1)}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the restore did not wait for the room of the copy: %v", err)
	}
}

func TestFirstAutomaticCheckpointsShareTheirLimit(t *testing.T) {
	s, h := twoVMs(t)
	limitSpace(s, autoShare*3<<19)
	slow := h.slowDown("a-0")
	inBackground(t, func() error { return s.TakePeriodicCheckpoint(t.Context(), "a-0") })
	receive(t, "the long copy to start", slow.started)
	must(t, s.TakePeriodicCheckpoint(t.Context(), "b-0"))
	if got := names(t, s, "b-0"); len(got) > 0 {
		t.Errorf("%v was made, though automatic checkpoints have room for only one VM", got)
	}
}

// Nothing of a VM is deleted during its copy, and no other VM loses something newer instead.
func TestFullDiskDuringACopy(t *testing.T) {
	s, h := twoVMs(t)
	must(t, errors.Join(s.TakePeriodicCheckpoint(t.Context(), "a-0"), s.TakePeriodicCheckpoint(t.Context(), "b-0")))
	var full atomic.Bool
	s.Free = func() (uint64, error) {
		if full.Load() {
			return 0, nil
		}
		return 1 << 40, nil
	}
	slow := h.slowDown("a-0")
	long := startCheckpoint(t, s, "a-0", "long")
	receive(t, "the long copy to start", slow.started)
	full.Store(true)
	must(t, receive(t, "pruning", inBackground(t, s.PruneCheckpoints)))
	if a, b := names(t, s, "a-0"), names(t, s, "b-0"); len(a) != 1 || len(b) != 1 {
		t.Errorf("checkpoints during the copy: %v and %v, want one each", a, b)
	}

	h.mu.Lock()
	delete(h.replicas, "a-0")
	h.deleted["a-0"] = true
	h.mu.Unlock()
	must(t, receive(t, "tidying", inBackground(t, s.Tidy)))
	slow.finish()
	must(t, receive(t, "the long checkpoint", long))

	must(t, errors.Join(s.Tidy(), s.PruneCheckpoints()))
	if volumes, b := s.UnusedVolumes(), names(t, s, "b-0"); len(volumes) > 0 || len(b) > 0 {
		t.Errorf("left after the copy: %+v and %v", volumes, b)
	}
}

// The first automatic checkpoint of a VM lists the checkpoints of all VMs, without their locks.
func TestCheckpointsAreListedDuringDeletions(t *testing.T) {
	c := newChain(t)
	for i := range 10 {
		c.take(t, strconv.Itoa(i))
	}
	deleted := inBackground(t, func() (err error) {
		for i := range 9 {
			err = errors.Join(err, c.s.DropCheckpoint("web-0", strconv.Itoa(i)))
		}
		return err
	})
	for len(deleted) == 0 {
		if got := names(t, c.s, "web-0"); !slices.Contains(got, "9") {
			t.Fatalf("listed: %v", got)
		}
	}
	must(t, <-deleted)
}
