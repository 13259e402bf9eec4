package meshagent

import (
	"time"

	"github.com/formthefog/formation/internal/boottime"
)

// Boottime returns the time since boot, including suspension.
func Boottime() time.Duration { return boottime.Now() }
