package fence

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// Egress lists what a guest may connect to: names, names with "*." in front, and networks. The entries are sorted, and
// separated by commas.
type Egress string

// The two lists without entries.
const (
	Any  Egress = ""
	None Egress = "none"
)

// MaxEgress is the longest list, in bytes.
const MaxEgress = 2000

// String returns the list as an owner types it.
func (e Egress) String() string { return cmp.Or(string(e), "any") }

// ParseEgress reads "any", "none", or entries between commas or spaces. With an error, it returns None.
func ParseEgress(text string) (Egress, error) {
	words := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	switch strings.Join(words, ",") {
	case "":
		return None, errors.New("the list is empty; write none, or destinations such as pypi.org,*.github.com,203.0.113.0/24")
	case "any":
		return Any, nil
	case "none":
		return None, nil
	}
	for i, word := range words {
		var err error
		if words[i], err = parseEntry(word); err != nil {
			return None, fmt.Errorf("%.80q %w", word, err)
		}
	}
	e := joinEntries(words)
	if len(e) > MaxEgress {
		return None, fmt.Errorf("the list has %d bytes, and the limit is %d; join names as *.NAME", len(e), MaxEgress)
	}
	return e, nil
}

func parseEntry(word string) (string, error) {
	network, _ := netip.ParsePrefix(word) // invalid for anything else
	if a, err := netip.ParseAddr(word); err == nil {
		network = netip.PrefixFrom(a, a.BitLen())
	}
	word = strings.TrimSuffix(word, ".")
	name := strings.TrimPrefix(word, "*.")
	switch {
	case network.Addr().Is4In6():
		return "", errors.New("is an IPv4 address in the form of IPv6; write it as IPv4")
	case network.IsValid():
		return network.Masked().String(), nil
	case word == "any" || word == "none":
		return "", errors.New("must stand alone")
	case strings.ContainsAny(name, ":/"):
		return "", errors.New("is neither a name nor a network; leave out the scheme, the port and the path")
	case !isName(name) || !strings.Contains(word, ".") || strings.Trim(name[strings.LastIndex(name, ".")+1:], "0123456789") == "":
		return "", errors.New("is not a full name in ASCII, *.NAME or a network; to allow nothing or everything, write none or any")
	}
	return word, nil
}

// isName refuses the escapes of DNS too: with them, one label could end like a listed name.
func isName(name string) bool {
	for label := range strings.SplitSeq(name, ".") {
		if label == "" || len(label) > 63 || strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return false
		}
	}
	return len(name) <= 253
}

func joinEntries(entries []string) Egress {
	slices.Sort(entries)
	return cmp.Or(Egress(strings.Join(slices.Compact(entries), ",")), None)
}

func (e Egress) entries() []string {
	if e == Any || e == None {
		return nil
	}
	return strings.Split(string(e), ",")
}

// IsValid reports whether e is a result of ParseEgress.
func (e Egress) IsValid() bool {
	again, err := ParseEgress(e.String())
	return err == nil && again == e
}

// AllowsName accepts any case, and a dot at the end. *.NAME covers all levels below NAME, but not NAME itself.
func (e Egress) AllowsName(name string) bool {
	isASCII := !strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) // the Kelvin sign lowers to k
	name = strings.TrimSuffix(strings.ToLower(name), ".")
	return e == Any || isASCII && isName(name) && e.covers(name)
}

// AllowsAddr reports whether one of the list's networks has an address.
func (e Egress) AllowsAddr(a netip.Addr) bool {
	return e == Any || a.IsValid() && e.covers(netip.PrefixFrom(a, a.BitLen()).String())
}

// covers reports whether one entry of the list allows all that another entry does.
func (e Egress) covers(entry string) bool {
	inner, _ := netip.ParsePrefix(entry) // invalid for a name
	return slices.ContainsFunc(e.entries(), func(own string) bool {
		if !inner.IsValid() {
			return own == entry || strings.HasPrefix(own, "*.") && strings.HasSuffix(entry, own[1:])
		}
		outer, err := netip.ParsePrefix(own)
		return err == nil && outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
	})
}

// Intersect returns what both lists allow. The result may be longer than MaxEgress.
func (e Egress) Intersect(o Egress) Egress {
	if e == Any || o == Any {
		return cmp.Or(e, o)
	}
	return joinEntries(slices.DeleteFunc(slices.Concat(e.entries(), o.entries()), func(entry string) bool { return !e.covers(entry) || !o.covers(entry) }))
}
