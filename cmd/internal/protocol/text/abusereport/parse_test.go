package abusereport

import (
	"fmt"
	"testing"
	"time"
)

var now = time.Date(2026, 1, 5, 9, 0, 0, 0, time.UTC)

func TestTimesOfRealReports(t *testing.T) {
	want := time.Date(2025, 12, 30, 13, 55, 36, 0, time.UTC)
	for text, zoned := range map[string]bool{
		"2025-12-30T13:55:36Z":                      true,
		"2025-12-30T14:55:36.123456+01:00":          true,
		"2025-12-30T14:55:36+0100":                  true,
		"2025-12-30 13:55:36,789":                   false, // fail2ban
		"2025-12-30 13:55:36 UTC":                   true,
		"2025-12-30 13:55:36 (UTC)":                 true,
		"2025-12-30 14:55:36 +0100 CET":             true,
		"2025-12-30 19:25:36 GMT+5:30":              true,
		"2025-12-30 15:55:36 (UTC+2)":               true,
		"2025/12/30 13:55:36":                       false,
		"Tue, 30 Dec 2025 05:55:36 -0800 (PST)":     true, // mail
		"Tue, 30 Dec 2025 13:55:36 GMT":             true,
		"[30/Dec/2025:06:55:36 -0700]":              true, // web servers
		"30-Dec-2025 13:55:36.120":                  false,
		"Dec 30 13:55:36":                           false, // syslog
		"Tue Dec 30 14:55:36 CET 2025":              true,
		"Tue Dec 30 13:55:36 2025":                  false,
		"Tuesday, December 30, 2025 8:55:36 AM EST": true,
		"Dec 30, 2025 at 1:55:36 pm":                false,
		"30.12.2025 14:55:36 MEZ":                   true,
		"1767102936":                                true,
		"1767102936123":                             true,
		"@1767102936.5":                             true,
	} {
		if got, hasZone, err := ParseTime(text, now); err != nil || !got.Equal(want) || hasZone != zoned {
			t.Errorf("%s: %v, with a zone: %v, %v", text, got, hasZone, err)
		}
	}
	if got, _, err := ParseTime("Jan  5 08:00", now); err != nil || !got.Equal(now.Add(-time.Hour)) {
		t.Errorf("an hour ago: %v, %v", got, err)
	}
	for _, text := range []string{"", "yesterday", "2025-12-30", "13:55", "01/02/2025 13:55", "2025-12-30 13:55:36 CST", "2025-02-30 13:55", "2025-12-30 24:55", "2025-12-30 13:55 +25"} {
		if got, _, err := ParseTime(text, now); err == nil {
			t.Errorf("%q was read as %v", text, got)
		}
	}
}

func TestAddressesOfRealReports(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.7:22": "192.0.2.7 22", "192.0.2.7.22": "192.0.2.7 22", "192.0.2.7#22": "192.0.2.7 22", "192.0.2.7 port 22": "192.0.2.7 22",
		"192[.]0[.]2[.]7:22": "192.0.2.7 22", "[::ffff:192.0.2.7]:22": "192.0.2.7 22", "192.0.2.7": "192.0.2.7 0", ":40000": "invalid IP 40000",
		"": "", "example.org:22": "", "192.0.2.7:0": "", "192.0.2.7:65536": "", "192.0.2.256:22": "", "40000": "",
	} {
		if address, port, err := ParseAddress(text); (err != nil) != (want == "") || err == nil && fmt.Sprint(address, " ", port) != want {
			t.Errorf("%q: %v, %d, %v", text, address, port, err)
		}
	}
	if a, port, err := ParseAddress("[2001:db8::1]:22"); a.String() != "2001:db8::1" || port != 22 {
		t.Errorf("an IPv6 address: %v", err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("Tue, 30 Dec 2025 05:55:36 -0800 (PST)")
	f.Add("Feb 29 23:59:60")
	f.Add("192.0.2.7:22")
	f.Fuzz(func(t *testing.T, text string) {
		if at, _, err := ParseTime(text, now); err == nil && at.Year() >= 1 && at.Year() <= 9999 {
			if again, _, err := ParseTime(at.Format(time.RFC3339), now); err != nil || !again.Equal(at) {
				t.Errorf("%v was read back as %v: %v", at, again, err)
			}
		}
		if address, port, err := ParseAddress(text); err == nil && !address.Is4() && (address.IsValid() || port == 0) {
			t.Errorf("%v and %d are no query", address, port)
		}
	})
}
