package disklog

import "testing"

// SetQueueLimit lets a test overflow the queue with few writes. Such a test must not run in parallel.
func SetQueueLimit(t *testing.T, bytes int64) {
	before := queueLimit
	queueLimit = bytes
	t.Cleanup(func() { queueLimit = before })
}
