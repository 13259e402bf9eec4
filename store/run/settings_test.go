package run

import (
	"reflect"
	"strings"
	"testing"
)

func TestUsersAsDockerfilesNameThem(t *testing.T) {
	for user, ok := range map[string]bool{
		"": true, "postgres": true, "postgres:postgres": true, "1000": true, "1000:1000": true, "www-data:33": true, "_apt": true, "Debian-exim": true,
		":": false, "a:": false, ":a": false, "a:b:c": false, "a b": false, "a\nb": false, "-a": false, "a/b": false, "1a": false,
		strings.Repeat("a", 33): false, "1234567890": false,
	} {
		if err := (Settings{User: user}).Check(); (err == nil) != ok {
			t.Errorf("%q: %v", user, err)
		}
	}
}

// An unused setting must be omitted from the encoding, or the CIDs of existing packs would change.
func TestEverySettingMayBeLeftOut(t *testing.T) {
	s := reflect.TypeFor[Settings]()
	for i := range s.NumField() {
		f := s.Field(i)
		j, c := f.Tag.Get("json"), f.Tag.Get("cbor")
		if f.Type.Kind() == reflect.Struct { // JSON has another word for it
			j = strings.Replace(j, ",omitzero", ",omitempty", 1)
		}
		if j != c || !strings.HasSuffix(j, ",omitempty") || strings.HasPrefix(j, ",") {
			t.Errorf("%s: json %q, cbor %q; both need the same key and omitempty", f.Name, j, c)
		}
	}
}

func TestPairs(t *testing.T) {
	if got := (Settings{User: "app"}).Pairs(); got[0] != [2]string{"user", "app"} {
		t.Errorf("%q", got)
	}
	if got := (Settings{}).Pairs(); got[0] != [2]string{"user", ""} {
		t.Errorf("%q", got)
	}
}

func TestALockedReleaseHasNoPrivateFiles(t *testing.T) {
	for mode, ok := range map[string]bool{"": true, ConfidentialOn: true, ConfidentialLocked: false} {
		if err := (Settings{Confidential: mode, PrivateFiles: "0123456789abcdef"}).Check(); (err == nil) != ok {
			t.Errorf("%q: %v", mode, err)
		}
	}
}
