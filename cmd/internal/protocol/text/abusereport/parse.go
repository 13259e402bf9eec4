// Package abusereport reads the addresses and times that abuse reports contain, in their many notations.
package abusereport

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var addressPattern = regexp.MustCompile(`^(\d+\.\d+\.\d+\.\d+)?(?:(?:[:.#]| port )(\d+))?$`)

// ParseAddress reads IP:PORT, IP, or :PORT. It also reads IP.PORT from tcpdump, IP#PORT from BIND,
// "IP port PORT" from sshd, and the "[.]" with which reports keep addresses from becoming links.
func ParseAddress(text string) (address netip.Addr, port uint16, err error) {
	plain := strings.NewReplacer("[.]", ".", "[:]", ":", "::ffff:", "", "[", "", "]", "").Replace(strings.TrimSpace(text))
	parts := addressPattern.FindStringSubmatch(plain)
	if parts == nil || plain == "" {
		if a, _ := netip.ParseAddr(strings.Trim(text, " []")); a.Is6() {
			return a.WithZone("").Unmap(), 0, nil
		} else if a, _ := netip.ParseAddrPort(text); a.Addr().Is6() {
			return a.Addr().WithZone("").Unmap(), a.Port(), nil
		}
		return address, 0, fmt.Errorf("%q is not IP:PORT, IP or :PORT", text)
	}
	if parts[1] != "" {
		if address, err = netip.ParseAddr(parts[1]); err != nil {
			return address, 0, fmt.Errorf("%q is not an IPv4 address", parts[1])
		}
	}
	number, err := strconv.ParseUint(parts[2], 10, 16)
	if parts[2] != "" && (err != nil || number == 0) {
		return address, 0, fmt.Errorf("%q is not a port from 1 to 65535", parts[2])
	}
	return address, uint16(number), nil
}

// zones has the offsets of abbreviations, in minutes. CST, IST, BST and AST have several meanings.
var zones = map[string]int{
	"Z": 0, "UT": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 60, "CET": 60, "CEST": 120, "MEZ": 60, "MESZ": 120, "EET": 120, "EEST": 180, "MSK": 180,
	"EST": -300, "EDT": -240, "CDT": -300, "MST": -420, "MDT": -360, "PST": -480, "PDT": -420, "BRT": -180,
	"SGT": 480, "HKT": 480, "JST": 540, "KST": 540, "AEST": 600, "AEDT": 660, "NZST": 720, "NZDT": 780,
}

var (
	// clockPattern finds the time of day, with what follows it: AM or PM, the name of a zone, an offset.
	clockPattern = regexp.MustCompile(`(?:^|[ T:_@])(\d?\d):(\d\d)(?::(\d\d)(?:[.,]\d+)?)?(?: ?([AP]M)\b)?(?: ?\(?(Z|[A-Z]{2,4})\b)?(?: ?([+-])(\d\d?)(?::?(\d\d))?\b)?\)?(?: \(?[A-Z]{2,5}\b\)?)?`)
	// webLogDate is separate, because its year would read as an hour.
	webLogDate  = regexp.MustCompile(`^(\d\d/[A-Z]{3}/\d{4}):`)
	weekday     = regexp.MustCompile(`^(MON|TUE|WED|THU|FRI|SAT|SUN)[A-Z]*,? `)
	unixPattern = regexp.MustCompile(`^@?(\d{10})(?:\d{3}|\d{6}|\d{9}|\.\d+)?$`)
	// dateLayouts leave out 01/02/2006, which is the first of February in most countries.
	dateLayouts = []string{
		"2006-1-2", "2006/1/2", "20060102", "2.1.2006", "2 Jan 2006", "2 January 2006", "2/Jan/2006", "2-Jan-2006", "Jan 2 2006", "January 2 2006", "Jan 2", "2 Jan",
	}
)

// ParseTime reads a date with a time of day, as mail, web servers, syslog, date(1) and RFC 3339 write it.
// It also reads unix time, and "now". A missing year is the last one that does not lead into the
// future. Without a time zone, the result is in UTC and hasZone is false.
func ParseTime(text string, now time.Time) (t time.Time, hasZone bool, err error) {
	plain := strings.ToUpper(strings.Join(strings.Fields(strings.Trim(strings.TrimSpace(text), "[]")), " "))
	if plain == "NOW" {
		return now, true, nil
	}
	if parts := unixPattern.FindStringSubmatch(plain); parts != nil {
		seconds, err := strconv.ParseInt(parts[1], 10, 64)
		return time.Unix(seconds, 0).UTC(), true, err
	}
	plain = webLogDate.ReplaceAllString(weekday.ReplaceAllString(plain, ""), "$1 ")
	unknown := fmt.Errorf("%q is not a date with a time of day", text)
	clock := clockPattern.FindStringSubmatch(plain)
	if clock == nil {
		return t, false, unknown
	}
	number := func(i int) int { n, _ := strconv.Atoi(clock[i]); return n } // digits, or empty
	hour, minute, second, half, name, sign := number(1), number(2), number(3), clock[4], clock[5], clock[6]
	if hour > 23 || minute > 59 || second > 60 || half != "" && hour > 12 || number(7) > 14 || number(8) > 59 {
		return t, false, unknown
	}
	if half != "" {
		hour = hour%12 + map[string]int{"PM": 12}[half]
	}
	offset, known := zones[name]
	if sign != "" {
		offset = map[string]int{"+": 1, "-": -1}[sign] * (60*number(7) + number(8))
	} else if name != "" && !known {
		return t, false, fmt.Errorf("the time zone %s is unknown or has several meanings; replace it with its offset, such as +0100", name)
	}
	date := strings.Join(strings.Fields(strings.ReplaceAll(strings.Replace(plain, clock[0], " ", 1), ",", " ")), " ")
	for _, layout := range dateLayouts {
		day, err := time.Parse(layout, strings.TrimSuffix(date, " AT"))
		if err != nil {
			continue
		}
		inYear := func(year int) time.Time {
			return time.Date(year, day.Month(), day.Day(), hour, minute, second, 0, time.FixedZone("", 60*offset)).UTC()
		}
		t = inYear(day.Year())
		if !strings.Contains(layout, "2006") {
			for year := now.Year() + 1; t.Year() < 2 || t.After(now.Add(ZoneSpan)); year-- {
				t = inYear(year)
			}
		}
		return t, name != "" || sign != "", nil
	}
	return t, false, unknown
}

// ZoneSpan covers a report whose time has any wrong time zone.
const ZoneSpan = 26 * time.Hour
