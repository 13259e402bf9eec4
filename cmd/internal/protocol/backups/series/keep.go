package series

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Keep says which backups stay: the Last ones, and the newest of each of the last so many days, weeks
// and months, in UTC. Periods without a backup do not count, so time alone expires nothing.
type Keep struct{ Last, Daily, Weekly, Monthly int }

const maxKeep = 1000 // of each kind

type keepRule struct {
	word   string
	count  *int
	period func(time.Time) string // nil: each backup counts
}

func (k *Keep) rules() []keepRule {
	return []keepRule{
		{"last", &k.Last, nil},
		{"daily", &k.Daily, func(t time.Time) string { return t.Format(time.DateOnly) }},
		{"weekly", &k.Weekly, func(t time.Time) string { return fmt.Sprint(t.ISOWeek()) }},
		{"monthly", &k.Monthly, func(t time.Time) string { return t.Format("2006-01") }},
	}
}

// ParseKeep reads a number, which sets Last, or a list such as last=24,daily=7,weekly=4,monthly=12.
func ParseKeep(text string) (k Keep, err error) {
	rules := k.rules()
	for part := range strings.SplitSeq(text, ",") {
		word, number, named := strings.Cut(part, "=")
		if !named {
			word, number = "last", part
		}
		at := slices.IndexFunc(rules, func(r keepRule) bool { return r.word == word })
		n, err := strconv.Atoi(number)
		if at < 0 || err != nil || n < 1 || n > maxKeep || *rules[at].count != 0 {
			return Keep{}, fmt.Errorf("%.80q is neither a number from 1 to %d nor a list such as last=24,daily=7,weekly=4,monthly=12", text, maxKeep)
		}
		*rules[at].count = n
	}
	return k, nil
}

// String returns the form that ParseKeep reads.
func (k Keep) String() string {
	var parts []string
	for _, r := range k.rules() {
		if *r.count > 0 {
			parts = append(parts, r.word+"="+strconv.Itoa(*r.count))
		}
	}
	return strings.Join(parts, ",")
}

// MarshalText implements encoding.TextMarshaler.
func (k Keep) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *Keep) UnmarshalText(text []byte) (err error) {
	*k, err = ParseKeep(string(text))
	return err
}

// expired returns the IDs to delete from the result of List. The newest good backup always stays. A
// damaged one takes no good one's place, and stays as long as if it were good, because a missing object may
// return. One with an unreadable index is left to the owner.
func (k Keep) expired(list []Backup) (ids []string) {
	good := k.choose(slices.DeleteFunc(slices.Clone(list), func(b Backup) bool { return b.Problem != nil }))
	readable := slices.DeleteFunc(slices.Clone(list), func(b Backup) bool { return b.seq == 0 })
	ifAllWereGood := k.choose(readable)
	for _, b := range readable {
		if len(good) > 0 && !good[b.ID] && !ifAllWereGood[b.ID] {
			ids = append(ids, b.ID)
		}
	}
	return ids
}

// choose returns the IDs that stay.
func (k Keep) choose(list []Backup) map[string]bool {
	k.Last = max(k.Last, 1)
	kept := map[string]bool{}
	for _, r := range k.rules() {
		periods := map[string]bool{}
		for _, b := range slices.Backward(list) {
			period := b.ID
			if r.period != nil {
				period = r.period(b.Made)
			}
			if len(periods) < *r.count && !periods[period] {
				periods[period], kept[b.ID] = true, true
			}
		}
	}
	return kept
}
