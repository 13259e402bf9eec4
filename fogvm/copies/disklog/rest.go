package disklog

import (
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// A feed rests when the guest has written nothing for restAfter, and the standby has answered everything. Such a
// standby has all the data whatever happens to it, and the nodes' own probes notice its death. If only the link
// between two live nodes fails, the holder notices that at the next heartbeat or write.
const (
	restAfter   = time.Minute
	restingBeat = 30 * time.Second
)

// rest returns when the feed has something to send, or a heartbeat is due.
func (f *feed) rest() {
	l := f.l
	l.mu.Lock()
	defer l.mu.Unlock()
	// Each ping gets one answer, so a ping since the last answer is still on its way.
	if !f.isIdle() || len(f.queue)+len(f.unacked) > 0 || time.Duration(f.heard.Load()) < f.pingedAt.Sub(f.began) {
		return
	}
	f.rests = true
	l.mu.Unlock()
	wakeup.WaitEither(f.ctx, f.wakeUp, time.After(restingBeat))
	l.mu.Lock()
	f.endRest()
}

// isIdle, endRest and silence need Log.mu.
func (f *feed) isIdle() bool { return f.streaming && time.Since(f.changedAt) >= restAfter }

func (f *feed) endRest() {
	if f.rests {
		f.rests, f.restedAt = false, time.Now()
	}
}

func (f *feed) silence() time.Duration {
	if f.rests {
		return 0
	}
	return min(time.Since(f.began)-time.Duration(f.heard.Load()), time.Since(f.restedAt))
}
