package sitepass

import (
	"bytes"
	"strings"
	"testing"
)

func TestOnlyTheRightUserAndPasswordPass(t *testing.T) {
	made, err := New("team", "grüne:Wiese", []int{5432})
	if err != nil {
		t.Fatal(err)
	}
	value, err := made.Encode()
	if err != nil || bytes.Contains(value, []byte("Wiese")) {
		t.Fatalf("%s, %v", value, err)
	}
	v, err := Parse(value)
	if err != nil || !v.Accepts("team", "grüne:Wiese") || len(v.Except) != 1 {
		t.Fatalf("%+v does not accept its password: %v", v, err)
	}
	for _, wrong := range [][2]string{{"guest", "grüne:Wiese"}, {"team", "grüne:wiese"}, {"team", "grüne:Wiese\x00"}} {
		if v.Accepts(wrong[0], wrong[1]) {
			t.Errorf("accepted %q", wrong)
		}
	}
}

func TestCredentialsThatNoBrowserCanSendAreRefused(t *testing.T) {
	for _, tt := range [][3]string{
		{"guest", "short", "at least 8"}, {"guest", strings.Repeat("x", 257), "at most 256"},
		{"guest", "first line\nsecond", "one line"}, {"guest", "latin-1 \xe9\xe9", "UTF-8"}, {"a:b", "long enough", "no colon"},
	} {
		if _, err := New(tt[0], tt[1], nil); err == nil || !strings.Contains(err.Error(), tt[2]) || strings.Contains(err.Error(), tt[1]) {
			t.Errorf("%q: %v", tt, err)
		}
	}
}

// A value that parses has a full hash and the fixed costs.
func FuzzParse(f *testing.F) {
	f.Fuzz(func(t *testing.T, value []byte) {
		if v, err := Parse(value); err == nil && (v.Method != method || len(v.Hash) != hashSize || v.User == "") {
			t.Errorf("accepted %+v", v)
		}
	})
}
