// Package duration reads lengths of time as people type them. Each caller checks its own range.
package duration

import (
	"strconv"
	"strings"
	"time"
)

// Parse is time.ParseDuration that also reads up to 65,535 whole days, such as 7d.
func Parse(text string) (time.Duration, error) {
	number, isDays := strings.CutSuffix(text, "d")
	if !isDays {
		return time.ParseDuration(text)
	}
	days, err := strconv.ParseUint(number, 10, 16)
	return time.Duration(days) * 24 * time.Hour, err
}
