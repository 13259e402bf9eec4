package base

import "testing"

func TestSuiteFollowsTheName(t *testing.T) {
	for _, tt := range [][3]string{ // the name, the given suite, and the result or "" for a refusal
		{"debian:12", "", "bookworm"}, {"debian:13", "", "trixie"}, {"debian:13-base", "trixie", "trixie"}, {"debian:trixie", "", "trixie"},
		{"mine", "", "bookworm"}, {"mine", "trixie", "trixie"}, {"debian:14", "forky", "forky"}, {"debian:20260101", "", "bookworm"},
		{"debian:13", "bookworm", ""}, {"debian:12", "sid", ""}, {"debian:14", "", ""}, {"debian:14", "trixie", ""},
	} {
		if got, err := SuiteOf(tt[0], tt[1]); got != tt[2] || (err == nil) != (got != "") {
			t.Errorf("%q: %q, %v", tt, got, err)
		}
	}
}
