package fence

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestListsAsPeopleTypeThem(t *testing.T) {
	for text, want := range map[string]string{
		"PyPI.org., *.github.com\r\npypi.org": "*.github.com,pypi.org",
		"192.0.2.7 192.0.2.9/24 2001:DB8::1":  "192.0.2.0/24,192.0.2.7/32,2001:db8::1/128",
		"None":                                "none",
		"any":                                 "any",
	} {
		if e, err := ParseEgress(text); err != nil || e.String() != want {
			t.Errorf("%q: %s, %v; want %s", text, e, err, want)
		}
	}
	tooMany := ""
	for n := range MaxEgress / 8 {
		tooMany += fmt.Sprintf("n%03d.test,", n)
	}
	for text, want := range map[string]string{
		"": "empty", "none,pypi.org": "alone", "https://pypi.org": "scheme", "pypi.org:443": "port", "10.0.0.0/33": "network", "::ffff:10.0.0.1": "as IPv4",
		"*": "full name", "a.*.org": "full name", "false": "full name", "bücher.de": "ASCII", "10.0.0.256": "full name", tooMany: "limit",
	} {
		if e, err := ParseEgress(text); e != None || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %s, %v; want an error with %q", text, e, err, want)
		}
	}
}

func TestNamesMatchByWholeLabels(t *testing.T) {
	for name, want := range map[string]bool{
		"pypi.org.": true, "PYPI.org": true, "a.b.kit.test": true, "_srv._tcp.kit.test.": true,
		"kit.test": false, "a.pypi.org": false, "xkit.test": false, `x\.kit.test.`: false, "a.\u212Ait.test": false, "*.kit.test": false, "pypi.org.x.test": false, "": false,
	} {
		if got := Egress("*.kit.test,pypi.org").AllowsName(name); got != want {
			t.Errorf("%q is allowed: %t", name, got)
		}
	}
	if None.AllowsName("none") {
		t.Error("none allows a host of that name")
	}
}

func TestAFileWidensOnlyItsOwnList(t *testing.T) {
	for why, tt := range map[string]struct{ has, earlier, file, want Egress }{
		"a first list":                          {Any, Any, "a.test", "a.test"},
		"an added name":                         {"a.test", "a.test", "a.test,b.test", "a.test,b.test"},
		"a deleted line":                        {"a.test", "a.test", Any, "a.test"},
		"a flag, and an unchanged file":         {"b.test", "a.test", "a.test", "b.test"},
		"a flag that said the same as the file": {None, None, "a.test", None},
		"a flag, and a changed file":            {"a.test,b.test", "a.test", "b.test,c.test", "b.test"},
		"a flag, and a stranger's pack":         {None, Any, "0.0.0.0/0", None},
	} {
		f, file := Written{Egress: tt.has}.At(0), Written{Egress: tt.file}
		isFlag := strings.HasPrefix(why, "a flag")
		if isFlag {
			f = Change{Egress: &tt.has}.Apply(f, 0)
		}
		if got := f.YieldTo(file).WithFile(file, tt.earlier, 0); got.Egress != tt.want || got.FromFile == isFlag {
			t.Errorf("%s: %#v, want %s", why, got, tt.want)
		}
	}
}

func TestALifetimeInAFileNeverExtendsOne(t *testing.T) {
	for expires, want := range map[int64]int64{0: 160, 90: 90, 120: 120, 900: 160} {
		if got := (Fence{Expires: expires}).WithFile(Written{Lifetime: 60}, Any, 100).Expires; got != want {
			t.Errorf("an end at %d becomes %d, want %d", expires, got, want)
		}
	}
}

// The intersection of two lists allows exactly what both allow.
func FuzzEgress(f *testing.F) {
	f.Add("*.a.test,b.test", "*.x.a.test *.test", "y.x.a.test")
	f.Add("10.0.0.0/8", "10.1.0.0/16,::/0", "10.2.0.1")
	f.Add("any", "none", "a.test")
	f.Fuzz(func(t *testing.T, one, other, target string) {
		a, _ := ParseEgress(one) // None with an error
		b, _ := ParseEgress(other)
		if seconds, _ := ParseLifetime(target); (Written{Lifetime: seconds}).Check() != nil { // 0 with an error
			t.Errorf("%q gives %d seconds", target, seconds)
		}
		address, _ := netip.ParseAddr(target)
		both := a.Intersect(b)
		if !a.IsValid() || both.AllowsName(target) != (a.AllowsName(target) && b.AllowsName(target)) ||
			both.AllowsAddr(address) != (a.AllowsAddr(address) && b.AllowsAddr(address)) {
			t.Errorf("%s and %s give %s", a, b, both)
		}
	})
}

func TestEachFenceIsWithinTheWiderOnes(t *testing.T) {
	widening := []Fence{{None, true, 5, false}, {None, true, 9, false}, {"a.x.test", true, 9, false}, {"*.x.test", true, 9, false}, {"*.x.test", false, 9, false}, {Any, false, 9, false}, {}}
	for i, a := range widening {
		for j, b := range widening {
			if a.IsWithin(b) != (i <= j) || a.Narrow(b) != widening[min(i, j)] {
				t.Errorf("%q against %q", a, b)
			}
		}
	}
}
