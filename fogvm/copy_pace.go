package fogvm

import (
	"context"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// backgroundSpeed limits a copy that nobody waits for, in bytes per second.
	backgroundSpeed = 64 << 20
	// maxPacing ends the limit, because a release or a requested checkpoint waits for a running copy.
	maxPacing    = time.Minute
	paceInterval = 50 * time.Millisecond
)

// paceCopy pauses a copy job whenever its file has grown faster than speed; 0 means no limit. QEMU's
// own limit does not fit: it also counts holes, so an empty volume would take as long as a full one.
// The caller must call stop.
func (m *qemuProcess) paceCopy(ctx context.Context, job string, to *os.File, speed int64) (stop func()) {
	if speed <= 0 {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, maxPacing)
	fd, start, paused := int(to.Fd()), time.Now(), false
	setPaused := func(pause bool) {
		command := map[bool]string{true: "job-pause", false: "job-resume"}[pause]
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), qmpTimeout)
		defer cancel()
		// QEMU refuses only if the job has ended, and copyDisk reports how.
		_ = m.qmp.ExecuteWith(ctx, command, map[string]any{"id": job}, nil)
		paused = pause
	}
	var pacing sync.WaitGroup
	pacing.Go(func() {
		for range wakeup.Every(ctx, paceInterval) {
			var st unix.Stat_t
			if ahead := unix.Fstat(fd, &st) == nil && float64(st.Blocks*512) > float64(speed)*time.Since(start).Seconds(); ahead != paused {
				setPaused(ahead)
			}
		}
		if paused {
			setPaused(false)
		}
	})
	return func() { cancel(); pacing.Wait() }
}
