package disklog

import (
	rules "github.com/formthefog/formation/crdt/copyrules"
)

// In the mode Async, a burst may run ahead of the standbys by what the fastest of them takes in half of AsyncLag.
// Flush keeps the mode's promise by itself. A longer queue would only make a later flush wait longer.

// burstLimit returns by how much the queues may exceed their usual limits. It needs mu.
func (l *Log) burstLimit() int64 {
	if l.rule.Newest().Mode != rules.Async {
		return 0
	}
	return 2 * queueLimit
}

// linkSpeed measures the fastest standby while it has a backlog.
type linkSpeed struct {
	from      progress
	perSecond float64 // bytes
}

// allowance returns the bytes that may be queued at this speed.
func (s *linkSpeed) allowance(queued int64, now progress) int64 {
	passed := now.at.Sub(s.from.at)
	if queued < queueLimit/4 {
		s.from = now
	} else if passed >= heartbeat/2 {
		s.from, s.perSecond = now, float64(now.bytes-s.from.bytes)/passed.Seconds()
	}
	return int64(s.perSecond * (AsyncLag / 2).Seconds())
}
