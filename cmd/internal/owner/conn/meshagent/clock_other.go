//go:build !linux

package meshagent

import "time"

var startedAt = time.Now()

// Boottime returns the time since this program started. If the system's clock stops during sleep,
// paths are verified again a little late after waking.
func Boottime() time.Duration { return time.Since(startedAt) }
