package domain

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestOnlyCanonicalRulesCount(t *testing.T) {
	got := Rules([]string{
		"shop.test hsts", "shop.test port=81", "shop.test/api port=9000 allow-http file", "www.shop.test redirect=shop.test",
		"Upper.test", "a.test later-option", "b.test hsts port=80", "c.test/../x", "d.test/", "e.test port=65536", "f.test redirect=f.test", "single", "192.0.2.1", "",
	})
	want := []Rule{{Host: "shop.test", HSTS: true}, {Host: "shop.test", Path: "/api", Port: 9000, AllowHTTP: true, FromFile: true}, {Host: "www.shop.test", Redirect: "shop.test"}}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRulesBeyondTheLimitDoNotCount(t *testing.T) {
	var entries []string
	for n := range MaxRules + 1 {
		entries = append(entries, fmt.Sprintf("h%d.test", n))
	}
	if got := Rules(entries); len(got) != MaxRules {
		t.Errorf("%d rules count", len(got))
	}
}

func FuzzParse(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		if r, ok := Parse(text); ok && (strings.ContainsAny(r.Address()+r.Redirect, " \r\n:%?#\\*") || r.Host != strings.ToLower(r.Host)) {
			t.Errorf("accepted %+v", r)
		}
	})
}
