package build

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/store/formfile"
)

func TestHintOfAWrongWord(t *testing.T) {
	for msg, want := range map[string]string{
		"COPY x: no such file in the context": "paths are relative", "USER app: neither the image nor": "correct the line",
	} {
		if got := (&ContextError{Msg: msg}).Hint(); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s", msg, got)
		}
	}
}

func TestHintsForServiceAndPermissionFailures(t *testing.T) {
	for want, e := range map[string]StepError{
		"without --now":   {Step: formfile.Step{Run: []string{"/bin/sh", "-c", "systemctl enable --now cron"}}},
		"write USER root": {Step: formfile.Step{User: "www-data", Run: []string{"/bin/sh", "-c", "apt-get update"}}, Tail: "E: Could not open lock file - open (13: Permission denied)"},
	} {
		if got := e.Hint(); !strings.Contains(got, want) {
			t.Errorf("the hint %q does not contain %q", got, want)
		}
	}
}

func TestHintOfAFailedStep(t *testing.T) {
	for _, c := range []struct {
		run, tail string
		secret    bool
	}{
		{`test -n "$REGISTRY_TOKEN" && fetch`, "", true},
		{"git clone https://git.example.org/x", "fatal: could not read Username for 'https://git.example.org'", true},
		{"npm ci", "npm error code E401", true},
		{"make", "undefined: token", false},
	} {
		e := &StepError{Step: formfile.Step{Run: []string{"/bin/sh", "-c", c.run}}, Tail: c.tail}
		if got := strings.Contains(e.Hint(), "credential"); got != c.secret {
			t.Errorf("%s (%s): %s", c.run, c.tail, e.Hint())
		}
	}
}
