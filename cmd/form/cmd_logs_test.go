package main

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestSinceIsADurationOrATime(t *testing.T) {
	now := time.Date(2026, 3, 10, 12, 0, 0, 0, time.FixedZone("", 2*3600))
	for text, want := range map[string]string{
		"90m": "2026-03-10T08:30:00Z", "2d": "2026-03-08T10:00:00Z", "1d12h": "2026-03-08T22:00:00Z", "0": "0001-01-01T00:00:00Z",
		"11:30": "2026-03-10T09:30:00Z", "12:30:05": "2026-03-09T10:30:05Z", "2026-03-01": "2026-02-28T22:00:00Z",
		"2026-03-01 14:30": "2026-03-01T12:30:00Z", "2026-03-01T14:30:00.000000007Z": "2026-03-01T14:30:00.000000007Z",
		"2026-03-01T14:30:00-05:00": "2026-03-01T19:30:00Z", "1772375400.5": "2026-03-01T14:30:00.5Z",
		"-1h": "", "10": "", "yesterday": "", "1d-1h": "", "2026-13-01": "", "25:00": "",
	} {
		got, err := parseSince(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format(time.RFC3339Nano) != want {
			t.Errorf("%s: %v, %v; want %q", text, got.UTC(), err, want)
		}
	}
}

func FuzzSince(f *testing.F) {
	for _, text := range []string{"1d2h", "2026-03-01 14:30+01:00", "1772375400.5", "14:30"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if since, err := parseSince(text, time.Now()); err == nil {
			if _, err := time.Parse(time.RFC3339Nano, since.UTC().Format(time.RFC3339Nano)); err != nil {
				t.Errorf("a node cannot read what %q gives: %v", text, err)
			}
		}
	})
}

func TestTimestampsFollowTheReplicasName(t *testing.T) {
	l := api.LogLine{Slot: 1, Text: "hello", Time: time.Date(2026, 3, 1, 14, 30, 0, 0, time.UTC)}
	if got := formatLogLine("web", l, true, true); got != "web/1 | 2026-03-01T14:30:00.000000000Z hello" {
		t.Error(got)
	}
	if got := formatLogLine("web", l, false, false); got != "hello" {
		t.Error(got)
	}
}
