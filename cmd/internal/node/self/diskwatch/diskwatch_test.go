package diskwatch

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
)

// hangs is a fault that makes a probe wait.
const hangs = syscall.ETIMEDOUT

func TestAVerdictFollowsTheProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fault atomic.Int64
		w := New(Config{
			Probe: func() error {
				for fault.Load() == int64(hangs) {
					time.Sleep(time.Second)
				}
				if f := fault.Load(); f != 0 {
					return syscall.Errno(f)
				}
				return nil
			},
			IsInUse: func() bool { return true }, IsWritable: func() bool { return true }, OnChange: func(Verdict) {}, Logger: slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go w.Run(ctx)
		for _, step := range []struct {
			fault syscall.Errno
			after time.Duration
			want  Verdict
		}{
			{syscall.EMFILE, 3 * time.Second, Verdict{}},
			{syscall.ENOSPC, 3 * time.Second, Verdict{Trouble: nodelabel.DiskFull}},
			{syscall.EROFS, 3 * time.Second, Verdict{nodelabel.DiskReadOnly, true}},
			{0, 3 * time.Second, Verdict{}},
			{hangs, 7 * time.Second, Verdict{}}, // it may only be busy
			{hangs, 4 * time.Second, Verdict{nodelabel.DiskHung, true}},
			{syscall.EIO, 4 * time.Second, Verdict{nodelabel.DiskFailing, true}},
			{0, 50 * time.Second, Verdict{nodelabel.DiskFailing, true}}, // so that nothing moves back and forth
			{0, 15 * time.Second, Verdict{}},
		} {
			fault.Store(int64(step.fault))
			time.Sleep(step.after)
			if w.Verdict() != step.want {
				t.Errorf("after %v of %q: got %v, want %v", step.after, step.fault, w.Verdict(), step.want)
			}
		}
	})
}

func TestAProbeNeedsEachFolder(t *testing.T) {
	dir := t.TempDir()
	if err := NewProbe(dir, dir)(); err != nil {
		t.Error(err)
	}
	if err := NewProbe(dir, filepath.Join(dir, "unmounted"))(); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("got %v", err)
	}
}
