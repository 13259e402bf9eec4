package disklog

import (
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// floorEvery is the least time between two syncs for the floor. The guest's writes wait for each.
const floorEvery = 5 * time.Second

// floor tracks the note of the holder's synced position. A flush writes the note without syncing it. A
// takeover refuses a holder's copy that shows less than the voters were told, so they are told only what
// a synced note says.
type floor struct {
	noted, durable rules.Position
	syncing        bool
	syncedAt       time.Time
}

// raiseFloor returns the floor, and begins a sync if that would raise it. The caller holds mu.
func (l *Log) raiseFloor() rules.Position {
	f := &l.floor
	if f.durable.Before(earlier(l.kept, f.noted)) && !f.syncing && l.err == nil && time.Since(f.syncedAt) >= floorEvery {
		f.syncing = true
		noted := f.noted
		l.running.Go(func() { l.syncFloor(noted) })
	}
	return earlier(l.kept, f.durable)
}

// syncFloor holds writing, because only one of two syncs of a file may learn of a failure.
func (l *Log) syncFloor(noted rules.Position) {
	l.writing.take()
	defer l.writing.release()
	if l.failure() != nil {
		return
	}
	if err := l.c.bounds.file.Sync(); err != nil {
		l.fail(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.floor.durable, l.floor.syncing, l.floor.syncedAt = later(l.floor.durable, noted), false, time.Now()
}
