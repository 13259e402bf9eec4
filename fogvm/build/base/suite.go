package base

import (
	"cmp"
	"fmt"
	"regexp"
)

// suites are Debian's, by the number of their release.
var suites = map[string]string{"12": "bookworm", "13": "trixie"}

var releaseInName = regexp.MustCompile(`^debian:([0-9]{1,2}|bookworm|trixie)\b`)

// SuiteOf returns the suite for a base's name, such as trixie for debian:13. It refuses a given suite that
// contradicts the name. Both arguments may be "".
func SuiteOf(name, given string) (string, error) {
	match := releaseInName.FindStringSubmatch(name)
	if match == nil {
		return cmp.Or(given, DefaultSuite), nil
	}
	isKnown := func(suite string) bool { return NameOf(suite) != "debian:"+suite }
	switch meant := cmp.Or(suites[match[1]], match[1]); {
	case isKnown(meant) && cmp.Or(given, meant) == meant:
		return meant, nil
	case given == "":
		return "", fmt.Errorf("this version knows no suite for %s; it builds debian:12 and debian:13", name)
	case isKnown(meant) || isKnown(given):
		return "", fmt.Errorf("the name %s contradicts the suite %s, which is %s", name, given, NameOf(given))
	}
	return given, nil
}

// NameOf returns the usual name for the base of a suite.
func NameOf(suite string) string {
	for number, known := range suites { // any order: at most one matches
		if known == suite {
			return "debian:" + number
		}
	}
	return "debian:" + suite
}
