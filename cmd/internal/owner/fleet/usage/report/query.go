package report

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
)

// Query selects the lines of receipts, and says how to group them.
type Query struct {
	// A receipt counts if its period starts at or after Since, and before Until. A zero Until is no limit.
	Since time.Time `json:"since"`
	Until time.Time `json:"until,omitzero"`
	// If Instance or Name is set, a line counts only if it has that ID or that name.
	Instance string   `json:"instance,omitempty"`
	Name     string   `json:"name,omitempty"`
	By       []string `json:"by"` // some of Groups
}

// Groups lists what a Query can group by.
var Groups = []string{"hour", "day", "month", "owner", "node", "instance", "replica", "pack"}

// Check returns an error for a period or a grouping that makes no sense.
func (q Query) Check() error {
	for _, group := range q.By {
		if !slices.Contains(Groups, group) {
			return fmt.Errorf("cannot group by %.30q; choose among %s", group, strings.Join(Groups, ", "))
		}
	}
	if !q.Until.IsZero() && !q.Until.After(q.Since) {
		return fmt.Errorf("the period from %s to %s is empty", q.Since.Format(time.RFC3339), q.Until.Format(time.RFC3339))
	}
	return nil
}

func (q Query) groupsBy(groups ...string) bool {
	return slices.ContainsFunc(groups, func(g string) bool { return slices.Contains(q.By, g) })
}

func (q Query) includes(r receipt.Receipt) bool {
	return !r.Start().Before(q.Since) && (q.Until.IsZero() || r.Start().Before(q.Until))
}

func (q Query) selects(l receipt.Line) bool {
	return q.Instance == "" && q.Name == "" || l.Instance == q.Instance || q.Name != "" && l.Name == q.Name
}

// startOfGroup returns the start of the hour, day or month that contains t; the shortest in By wins.
func (q Query) startOfGroup(t time.Time) time.Time {
	switch {
	case q.groupsBy("hour"):
		return t.Truncate(time.Hour)
	case q.groupsBy("day"):
		return t.Truncate(24 * time.Hour)
	case q.groupsBy("month"):
		return StartOfMonth(t)
	}
	return time.Time{}
}

// StartOfMonth returns the start of t's month in UTC.
func StartOfMonth(t time.Time) time.Time {
	year, month, _ := t.UTC().Date()
	return time.Date(year, month, 1, 0, 0, 0, 0, time.UTC)
}

// ParseBound reads one end of a period: a date in UTC, a full hour in RFC 3339, or an age such as 36h
// or 7d. An age is rounded down to the hour, because receipts cannot be divided.
func ParseBound(text string, now time.Time) (time.Time, error) {
	for _, layout := range []string{time.DateOnly, time.RFC3339} {
		t, err := time.Parse(layout, text)
		if t = t.UTC(); err == nil && !t.Equal(t.Truncate(time.Hour)) {
			return t, fmt.Errorf("%s is not a full hour in UTC; receipts cover whole hours, so use %s", text, t.Truncate(time.Hour).Format(time.RFC3339))
		} else if err == nil {
			return t, nil
		}
	}
	age, err := time.ParseDuration(text)
	if number, ok := strings.CutSuffix(text, "d"); ok {
		var days uint64
		days, err = strconv.ParseUint(number, 10, 14)
		age = time.Duration(days) * 24 * time.Hour
	}
	if err != nil || age < 0 {
		return time.Time{}, fmt.Errorf("%.40q is not a date such as 2026-01-31, a time such as 2026-01-31T12:00:00Z, or an age such as 36h or 7d", text)
	}
	return now.UTC().Add(-age).Truncate(time.Hour), nil
}
