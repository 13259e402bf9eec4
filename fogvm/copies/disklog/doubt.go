package disklog

import "errors"

// Doubt notes whether the guest refuses its disks, because they lack writes that it remembers. Their content may then
// differ from what their position implies. So while a copy is doubted, it wins no comparison, and as a follower it
// compares all its data. The doubt lasts until such a comparison, or until the guest accepts the disks after all.
// The standbys then compare all their data, and get the holder's.
func (l *Log) Doubt(isRefused bool) error {
	if l.isDoubted() == isRefused { // the usual case must not wait for a write
		return nil
	}
	l.writing.take()
	defer l.writing.release()
	l.mu.Lock()
	l.doubted = isRefused
	l.mu.Unlock()
	at, s := l.position, l.shape
	if isRefused {
		return l.store(at, s, l.wakeWaiters)
	}
	at.Seq++
	for disk := range s.Replaced {
		s.Replaced[disk] = at
	}
	return l.store(at, s, func() {
		l.endFeeds(errors.New("the guest has accepted disks that it had refused, so the copies are compared"))
		l.wakeWaiters()
	})
}

func (l *Log) isDoubted() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.doubted
}

// unknownDisks tells which disks of a follower may differ from what its position implies.
func (m *meta) unknownDisks() (unknown [Disks]bool) {
	for disk, changed := range m.Changed {
		unknown[disk] = changed || m.Doubted
	}
	return unknown
}
