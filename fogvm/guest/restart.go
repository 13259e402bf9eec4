package guest

import (
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

const (
	firstBackoff = time.Second
	maxBackoff   = 30 * time.Second
	// A run of this length counts as a success, for the back-off and for readiness.
	steadyRun = time.Minute
)

// decideRestart returns whether to restart after an exit, and the delay. failures counts the
// consecutive runs that were shorter than steadyRun, including this one.
func decideRestart(rule string, code int, failures int) (again bool, delay time.Duration) {
	switch rule {
	case guestwire.RestartNever:
		return false, 0
	case guestwire.RestartOnFailure:
		if code == 0 {
			return false, 0
		}
	}
	delay = firstBackoff
	for i := 1; i < failures && delay < maxBackoff; i++ {
		delay *= 2
	}
	return true, min(delay, maxBackoff)
}
