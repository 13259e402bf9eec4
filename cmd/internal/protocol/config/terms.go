package config

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/formthefog/formation/crdt/stmt"
)

// maxContact is the most bytes of Config.Contact that nodes show.
const maxContact = 120

func (c Config) validateTerms(bad func(key, format string, args ...any)) {
	if c.ReserveCPUs < 0 || c.ReserveCPUs > 4096 {
		bad("reserve-cpus", "%d is not between 0 and 4096", c.ReserveCPUs)
	}
	for key, size := range map[string]Size{"reserve-memory": c.ReserveMemory, "reserve-disk": c.ReserveDisk} {
		if size != 0 && size < 1<<20 || size > 1<<50 {
			bad(key, "%s is not between 1M and 1024T", size)
		}
	}
	if _, err := ParseShare(c.MaxPerOwner); err != nil {
		bad("max-per-owner", "%v", err)
	}
	if err := CheckLine(c.Contact, maxContact); err != nil {
		bad("contact", "%v", err)
	}
}

// CheckLine fails unless text is one line of at most limit bytes, without control characters.
func CheckLine(text string, limit int) error {
	if len(text) > limit {
		return fmt.Errorf("has %d bytes; at most %d are allowed", len(text), limit)
	}
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsGraphic(r) }) {
		return fmt.Errorf("%q must be one line of text, without control characters", text)
	}
	return nil
}

var spaceBeforeUnit = regexp.MustCompile(` +((?i)[KMGTPE]?i?B\b)`)

// ParseShare parses limits such as replicas=4,cpus=4,memory=4G,disk=50G. Those that it lacks are zero.
func ParseShare(text string) (q stmt.Quota, err error) {
	counts, sizes := map[string]*int{"replicas": &q.Replicas, "cpus": &q.CPUs}, map[string]*uint64{"memory": &q.Memory, "disk": &q.Disk}
	for _, word := range strings.FieldsFunc(spaceBeforeUnit.ReplaceAllString(text, "$1"), func(r rune) bool { return r == ',' || r == ' ' }) {
		name, value, _ := strings.Cut(word, "=")
		if count := counts[name]; count != nil {
			if *count, err = strconv.Atoi(value); err != nil || *count < 1 || *count > 1<<20 {
				return q, fmt.Errorf("%q: %s must be a number between 1 and %d", word, name, 1<<20)
			}
		} else if size := sizes[name]; size != nil {
			parsed, err := ParseSize(value)
			*size = uint64(parsed)
			if err != nil || parsed < 1<<20 || parsed > 1<<50 {
				return q, fmt.Errorf("%q: %s must be a size between 1M and 1024T", word, name)
			}
		} else {
			return q, fmt.Errorf("%q is unknown or repeated; write limits such as replicas=4,cpus=4,memory=4G,disk=50G", word)
		}
		delete(counts, name)
		delete(sizes, name)
	}
	return q, nil
}
