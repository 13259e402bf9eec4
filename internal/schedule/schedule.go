// Package schedule turns a cron expression and a time zone into instants.
//
// Guarantees, when the zone's clocks change:
//   - A schedule for certain hours is due once for each of its times of day. A time that the clocks skip is
//     due when they change. A time that they repeat is due the first time.
//   - A schedule for every hour, or one whose minute starts with *, follows elapsed time: it neither pauses
//     in a repeated hour nor makes up for a skipped one.
//
// The results depend on neither the host's time zone nor its files.
package schedule

import (
	"errors"
	"fmt"
	"regexp"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// Schedule is a parsed cron expression in a time zone. It is safe for concurrent use.
type Schedule struct {
	// wall is asked in UTC only. In another zone, the library skips or doubles times when clocks change.
	wall    *cron.SpecSchedule
	zone    *time.Location
	repeats bool // it follows elapsed time
}

var macros = map[string]string{
	"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
	"@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}

var fields = []struct {
	name, values string
	count        int
}{{"minute", "0-59", 60}, {"hour", "0-23", 24}, {"day", "1-31", 31}, {"month", "1-12 or jan-dec", 12}, {"weekday", "0-7 or sun-sat", 7}}

// item is one element of a field's list. The library also accepts text that it then ignores.
var item = regexp.MustCompile(`^(?:\*|[0-9a-z]+(?:-[0-9a-z]+)?)(?:/([0-9]{1,4}))?$`)

// Parse reads the five fields of a crontab line, or a word such as @daily. It refuses an expression
// that is never due. An empty zone means UTC.
func Parse(expression, zone string) (*Schedule, error) {
	location, err := LoadZone(zone)
	if err != nil {
		return nil, err
	}
	text := strings.ToLower(strings.TrimSpace(expression))
	if long, ok := macros[text]; ok {
		text = long
	}
	words := strings.Fields(text)
	switch {
	case strings.HasPrefix(text, "@"):
		return nil, fmt.Errorf("%.80q is not one of @hourly, @daily, @weekly, @monthly and @yearly; for every five minutes, write \"*/5 * * * *\"", expression)
	case strings.Contains(text, "tz="):
		return nil, errors.New("the time zone is no part of the schedule; name it with the option zone")
	case len(words) != len(fields):
		return nil, fmt.Errorf("the schedule %.80q must have five fields: minute, hour, day, month and weekday", expression)
	}
	for i := range words {
		if words[i], err = normaliseField(i, words[i]); err != nil {
			return nil, err
		}
	}
	parsed, err := cron.ParseStandard(strings.Join(words, " "))
	if err != nil {
		return nil, fmt.Errorf("the schedule %.80q: %w", expression, err)
	}
	const everyHour = 1<<24 - 1
	wall := parsed.(*cron.SpecSchedule)
	wall.Location = time.UTC
	// As in Debian's cron, day and weekday must both match if one of them starts with *, also with a step.
	const bothMatch = 1 << 63 // the library's mark for a * without a step
	wall.Dom, wall.Dow = wall.Dom&^bothMatch, wall.Dow&^bothMatch
	if words[2][0] == '*' || words[4][0] == '*' {
		wall.Dom |= bothMatch
	}
	if findNext(wall, time.Unix(0, 0)).IsZero() {
		return nil, fmt.Errorf("the schedule %.80q is never due, because its months lack its days", expression)
	}
	return &Schedule{wall: wall, zone: location, repeats: wall.Hour&everyHour == everyHour || words[0][0] == '*'}, nil
}

// findNext is wall.Next beyond the five years that the library searches. A leap day has the same weekday
// again after at most 40 years.
func findNext(wall *cron.SpecSchedule, after time.Time) time.Time {
	for years := 0; years < 40; years += 5 {
		if next := wall.Next(after.AddDate(years, 0, 0)); !next.IsZero() {
			return next
		}
	}
	return time.Time{}
}

// normaliseField checks one field, and returns it as the library reads it.
func normaliseField(at int, text string) (string, error) {
	f := fields[at]
	invalid := fmt.Errorf("%.40q is not a valid %s; use %s, with lists (1,3), ranges (1-5), steps (*/2) or *", text, f.name, f.values)
	items := strings.Split(text, ",")
	for i, one := range items {
		m := item.FindStringSubmatch(one)
		if m == nil {
			return "", invalid
		}
		step, _ := strconv.Atoi(m[1]) // 0 if there is none
		if step > f.count {
			return "", fmt.Errorf("the step of %.40q is too large: the %s counts only %s, and then starts again", one, f.name, f.values)
		}
		if f.name == "weekday" {
			items[i] = renumberSunday(one, max(step, 1))
		}
	}
	probe := []string{"*", "*", "*", "*", "*"}
	probe[at] = strings.Join(items, ",")
	if _, err := cron.ParseStandard(strings.Join(probe, " ")); err != nil {
		return "", invalid
	}
	return probe[at], nil
}

// renumberSunday rewrites a weekday item that ends with 7 or sun. The library knows Sunday only as 0.
func renumberSunday(one string, step int) string {
	span, _, _ := strings.Cut(one, "/")
	first, last, isRange := strings.Cut(span, "-")
	if span == "7" {
		return "0"
	}
	for day, name := range []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"} {
		if isRange && (last == "7" || last == "sun" && day > 0) && (first == name || first == strconv.Itoa(day)) {
			one = fmt.Sprintf("%d-6/%d", day, step)
			if (7-day)%step == 0 {
				one += ",0"
			}
		}
	}
	return one
}

const day = 24 * 60 * 60

// Next returns the first instant after t at which the schedule is due, or zero if there is none in 40 years.
func (s *Schedule) Next(t time.Time) time.Time {
	after := t.Unix()
	offset := s.offsetAt(after)
	for {
		wall := findNext(s.wall, time.Unix(after+offset, 0))
		if wall.IsZero() {
			return time.Time{}
		}
		due := wall.Unix() - offset
		change, changes := s.findChange(after+1, due, offset)
		if !changes {
			if s.repeats || !s.isRepeated(due) {
				return time.Unix(due, 0)
			}
			after = due
			continue
		}
		next := s.offsetAt(change)
		// After a change by half an hour, an hourly schedule would otherwise pause.
		if isSkipped := wall.Unix() < change+next; isSkipped && (!s.repeats || (next-offset)%3600 != 0) {
			return time.Unix(change, 0)
		}
		after, offset = change-1, next
	}
}

func (s *Schedule) offsetAt(unix int64) int64 {
	_, offset := time.Unix(unix, 0).In(s.zone).Zone()
	return int64(offset)
}

// findChange returns the first instant between from and to, inclusive, that has another offset.
func (s *Schedule) findChange(from, to, offset int64) (int64, bool) {
	for ; from <= to; from += day {
		if n := min(day, to-from); s.offsetAt(from+n) != offset {
			return from + int64(sort.Search(int(n), func(i int) bool { return s.offsetAt(from+int64(i)) != offset })), true
		}
	}
	return 0, false
}

// isRepeated reports whether the clocks have shown the same time shortly before.
func (s *Schedule) isRepeated(unix int64) bool {
	before := s.offsetAt(unix - day)
	back := before - s.offsetAt(unix)
	return back > 0 && s.offsetAt(unix-back) == before
}

// MaxCount limits the count of Between.
const MaxCount = 10_000

// Between returns the last instant in (from, to] at which the schedule is due, and how many there are.
func (s *Schedule) Between(from, to time.Time) (last time.Time, count int) {
	for t := s.Next(from); !t.IsZero() && !t.After(to); t = s.Next(t) {
		if last, count = t, count+1; count < MaxCount {
			continue
		}
		// Search from the other end instead.
		for back := time.Hour; to.Add(-back).After(last) && back < 10*365*day*time.Second; back *= 2 {
			if later, n := s.Between(to.Add(-back), to); n > 0 {
				return later, count
			}
		}
		if later, n := s.Between(last, to); n > 0 {
			last = later
		}
		break
	}
	return last, count
}
