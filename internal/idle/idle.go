// Package idle says how long a guest must be idle before it sleeps, and what its node then keeps for it.
package idle

import (
	"fmt"
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"
)

// Seconds is the time after which an idle guest sleeps; 0 means never.
type Seconds uint64

// IsValid reports whether s is 0, or from 10 seconds to a week.
func (s Seconds) IsValid() bool { return s == 0 || s >= 10 && s <= 7*24*3600 }

// Duration needs a valid s.
func (s Seconds) Duration() time.Duration { return time.Duration(s) * time.Second }

// String returns what Set reads.
func (s Seconds) String() string {
	if s == 0 {
		return "off"
	}
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(s.Duration().String())
}

// Set reads "off" or a time such as 10m.
func (s *Seconds) Set(text string) error {
	d, err := str2duration.ParseDuration(text)
	if text != "off" && (err != nil || d < time.Second || !Seconds(d/time.Second).IsValid()) {
		return fmt.Errorf("%.40q is neither off nor a time from 10s to 7d, such as 10m", text)
	}
	*s = Seconds(d / time.Second)
	return nil
}

// Share returns the part of its memory that a node reserves for a guest that may sleep. It covers the two processes
// that stay.
func Share(memory uint64) uint64 { return min(memory, max(memory/16, 32<<20)) }
