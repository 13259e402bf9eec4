package boottime

import "time"

// Deprecated: Use [SleepDetector].
type Vigil = SleepDetector

// Deprecated: Use [NewSleepDetector].
func NewVigil(now func() time.Duration) *SleepDetector { return NewSleepDetector(now) }
