package schedule

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func mustParse(t interface{ Fatal(...any) }, expression, zone string) *Schedule {
	s, err := Parse(expression, zone)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestDueTimes(t *testing.T) {
	for _, c := range []struct{ cron, zone, from, want string }{
		{"30 2 * * *", "Europe/Berlin", "2027-03-27 00:00", "27 02:30+01:00, 28 03:00+02:00, 29 02:30+02:00"},
		{"30 2 * * *", "Europe/Berlin", "2027-10-30 00:00", "30 02:30+02:00, 31 02:30+02:00, 01 02:30+01:00"},
		{"30 * * * *", "Europe/Berlin", "2027-03-28 01:00", "28 01:30+01:00, 28 03:30+02:00, 28 04:30+02:00"},
		{"30 * * * *", "Europe/Berlin", "2027-10-31 01:45", "31 02:30+02:00, 31 02:30+01:00, 31 03:30+01:00"},
		{"15 2 * * *", "Australia/Lord_Howe", "2027-10-02 03:00", "03 02:30+11:00, 04 02:15+11:00"},
		{"45 1 * * *", "Australia/Lord_Howe", "2027-04-04 00:00", "04 01:45+11:00, 05 01:45+10:30"},
		{"@hourly", "Australia/Lord_Howe", "2027-10-03 00:30", "03 01:00+10:30, 03 02:30+11:00, 03 03:00+11:00"},
		{"@daily", "America/Santiago", "2027-09-04 12:00", "05 01:00-03:00, 06 00:00-03:00"},
		{"0 0 29 2 *", "", "2029-01-01 00:00", "29 00:00+00:00"},
		{"0 9 * * 7", "", "2027-01-01 00:00", "03 09:00+00:00, 10 09:00+00:00"},
		{"0 9 * * SAT-SUN", "", "2027-01-01 00:00", "02 09:00+00:00, 03 09:00+00:00, 09 09:00+00:00"},
		{"0 9 * * 5-7/2", "", "2027-01-01 00:00", "01 09:00+00:00, 03 09:00+00:00, 08 09:00+00:00"},
		{"0 9 5 * mon", "", "2027-01-01 00:00", "04 09:00+00:00, 05 09:00+00:00, 11 09:00+00:00"},
		{"0 0 */2 * 5", "", "2026-12-28 00:00", "01 00:00+00:00, 15 00:00+00:00, 29 00:00+00:00"},
		{"0 0 1-7 * */7", "", "2027-01-01 00:00", "03 00:00+00:00, 07 00:00+00:00"},
		{"0 0 1-31/2 * 5", "", "2027-01-05 00:00", "07 00:00+00:00, 08 00:00+00:00"},
		{"0 0 1,* * 5", "", "2027-01-01 00:00", "02 00:00+00:00, 03 00:00+00:00"},
		{"0 0 29 2 */7", "", "2089-01-01 00:00", "29 00:00+00:00"}, // in 2128
	} {
		s := mustParse(t, c.cron, c.zone)
		at, err := time.ParseInLocation("2006-01-02 15:04", c.from, s.zone)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for range strings.Count(c.want, ",") + 1 {
			at = s.Next(at)
			got = append(got, at.In(s.zone).Format("02 15:04-07:00"))
		}
		if text := strings.Join(got, ", "); text != c.want {
			t.Errorf("%q in %s: got %s, want %s", c.cron, c.zone, text, c.want)
		}
	}
}

// The model walks through the minutes around a change of the clocks.
func TestChangesOfTheClocksNeitherSkipNorDouble(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		zone := rapid.SampledFrom([]string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Havana", "Antarctica/Troll", "Pacific/Chatham"}).Draw(t, "zone")
		minutely := mustParse(t, "* * * * *", zone)
		year := time.Date(rapid.IntRange(2026, 2060).Draw(t, "year"), time.Month(rapid.SampledFrom([]int{1, 7}).Draw(t, "month")), 1, 0, 0, 0, 0, time.UTC).Unix()
		change, found := minutely.findChange(year, year+183*day, minutely.offsetAt(year))
		if !found {
			t.Fatal("the clocks do not change")
		}
		hour, minute := rapid.IntRange(0, 4).Draw(t, "hour"), rapid.IntRange(0, 59).Draw(t, "minute")
		daily := mustParse(t, fmt.Sprintf("%d %d * * *", minute, hour), zone)
		var want, got []int64
		from, to := change-day, change+day
		shown := from + daily.offsetAt(from) // the latest time that the clocks have shown
		for now := from + 60; now <= to; now += 60 {
			if next := minutely.Next(time.Unix(now-60, 0)); next.Unix() != now {
				t.Fatalf("the minute after %d is %d", now-60, next.Unix())
			}
			for shown < now+daily.offsetAt(now) {
				if shown += 60; shown%day == int64(hour*3600+minute*60) {
					want = append(want, now)
				}
			}
		}
		for at := daily.Next(time.Unix(from, 0)); at.Unix() <= to; at = daily.Next(at) {
			got = append(got, at.Unix())
		}
		if !slices.Equal(got, want) {
			t.Fatalf("due at %v, want %v", got, want)
		}
		// The answer does not depend on when it is asked for.
		asked := rapid.Int64Range(from, want[len(want)-1]-1).Draw(t, "asked")
		if at, _ := slices.BinarySearch(want, asked+1); daily.Next(time.Unix(asked, 0)).Unix() != want[at] {
			t.Fatalf("after %d: %v, want %d", asked, daily.Next(time.Unix(asked, 0)), want[at])
		}
	})
}

func TestBetweenFindsTheLastTimeOfALongOutage(t *testing.T) {
	to := time.Date(2027, 6, 1, 12, 0, 30, 0, time.UTC)
	for cron, want := range map[string]string{"* * * * *": "2027-06-01 12:00:00", "* * * 1 *": "2027-01-31 23:59:00"} {
		if last, n := mustParse(t, cron, "").Between(time.Unix(0, 0), to); last.UTC().Format(time.DateTime) != want || n != MaxCount {
			t.Errorf("%q: %v and %d", cron, last, n)
		}
	}
}

func TestRefusals(t *testing.T) {
	for _, c := range [][3]string{
		{"0 0 30 2 *", "", "never due"}, {"* * * * * *", "", "five fields"}, {"", "", "five fields"}, {"TZ=x", "", "option zone"},
		{"@every 5m", "", "*/5"}, {"@reboot", "", "@daily"}, {"60 * * * *", "", "valid minute"}, {", * * * *", "", "valid minute"},
		{"*/90 * * * *", "", "too large"}, {"*/0 * * * *", "", "valid minute"}, {"0 *-5 * * *", "", "valid hour"}, {"0 0 * * 8", "", "valid weekday"},
		{"@daily", "berlin", "did you mean Europe/Berlin"}, {"@daily", "Local", "not a time zone"}, {"@daily", "../UTC", "not a time zone"}, {"@daily", "Europe", "not a time zone"},
	} {
		if _, err := Parse(c[0], c[1]); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%q in %q: got %v, want %q", c[0], c[1], err, c[2])
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Fuzz(func(t *testing.T, expression, zone string) {
		now := time.Date(2027, 3, 28, 0, 59, 59, 0, time.UTC)
		if s, err := Parse(expression, zone); err == nil && !s.Next(now).After(now) {
			t.Errorf("%q is next due at %v", expression, s.Next(now))
		}
	})
}
