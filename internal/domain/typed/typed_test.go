package typed

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/domain"
)

func TestRulesAsPeopleWriteThem(t *testing.T) {
	for text, want := range map[string]string{
		"Shop.Test.":                       "shop.test",
		"https://shop.test/":               "shop.test",
		"shop.test/API/*  HSTS\tport=9000": "shop.test/API port=9000 hsts",
		"bücher.test redirect=Shop.test":   "xn--bcher-kva.test redirect=shop.test",
	} {
		if r, err := ParseRule(text); err != nil || r.String() != want {
			t.Errorf("%q gives %q, %v; want %q", text, r, err, want)
		}
	}
}

func TestMistakesAreNamed(t *testing.T) {
	for text, want := range map[string]string{
		"":                              "missing",
		"shop":                          "not a full DNS name",
		"shop.test:8080":                "port=8080",
		"*.shop.test":                   "wildcard",
		"192.0.2.1":                     "IP address",
		"ftp://shop.test":               "HTTP or HTTPS",
		"shop.test/a?b":                 "plain path",
		"a.test b.test":                 "one name",
		"a.test file":                   "not an option",
		"a.test port=0":                 "between 1 and 65535",
		"a.test port=1 port=2":          "twice",
		"a.test redirect=b.test/x":      "has a path",
		"a.test redirect=b.test port=1": "no port",
	} {
		if _, err := ParseRule(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q gives %v, want %q", text, err, want)
		}
	}
}

func FuzzParseRule(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		if r, err := ParseRule(text); err == nil {
			if stored, ok := domain.Parse(r.String()); !ok || stored != r {
				t.Errorf("an ingress reads %+v as %+v, %t", r, stored, ok)
			}
		}
	})
}
