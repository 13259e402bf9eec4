package formfile_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/run"
)

func TestEphemeral(t *testing.T) {
	for text, want := range map[string][]string{
		"":                                   nil,
		"EPHEMERAL":                          {"/"},
		"EPHEMERAL /":                        {"/"},
		"EPHEMERAL /b/ /a//x/../y":           {"/a/y", "/b"},
		"EPHEMERAL /b\nEPHEMERAL /a /b":      {"/a", "/b"},
		`EPHEMERAL "/my files"`:              {"/my files"},
		"ENV APP=/app\nEPHEMERAL $APP/cache": {"/app/cache"},
	} {
		if f, err := formfile.Parse("Formfile", []byte("NAME a\n"+text)); err != nil {
			t.Errorf("%q: %v", text, err)
		} else if !slices.Equal(f.Ephemeral, want) {
			t.Errorf("%q gives %q, want %q", text, f.Ephemeral, want)
		}
	}
}

func TestEphemeralErrors(t *testing.T) {
	tooMany := "EPHEMERAL"
	for i := range 2 * run.MaxEphemeral {
		tooMany += fmt.Sprintf(" /%d", i)
	}
	for text, want := range map[string]string{
		"EPHEMERAL cache":               "is not an absolute path",
		`EPHEMERAL ""`:                  "is not an absolute path",
		"EPHEMERAL $UNSET/cache":        "is not an absolute path",
		"EPHEMERAL /app/*.tmp":          "without * ? or [",
		"EPHEMERAL /app/..":             "would give up the whole disk",
		"EPHEMERAL / app/cache":         "is not an absolute path",
		"ENV DIR=\"\"\nEPHEMERAL /$DIR": "would give up the whole disk",
		"ENV DIR=\"\"\nEPHEMERAL $DIR":  "is not an absolute path",
		tooMany:                         "the limit is 32",
	} {
		if _, err := formfile.Parse("Formfile", []byte("NAME a\n"+text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %v, want %q", text, err, want)
		}
	}
}
