package guest

import (
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/secretstore"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

func TestReasonsHideSecrets(t *testing.T) {
	parts, err := run.PackVariables(map[string]string{"PORT": "5432", "USER": "hunter", "URL": "postgres://app:hunter22@db/shop"}, 4<<10)
	check(t, err)
	v := &secretstore.Store{}
	check(t, v.ReplaceAll([]guestwire.Secret{
		{Name: "key", Value: []byte("first line\nsecond line\n")},
		{Name: run.VariablesSecret(0), Value: parts[0], Env: true},
	}))
	app := &supervisor{mask: v.MaskSecrets}
	for output, want := range map[string]string{
		"cannot reach postgres://app:hunter22@db/shop": "cannot reach ***",
		"password hunter22 is wrong on 5432":           "password *** is wrong on 5432",
		"bad key: second line":                         "bad key: ***",
	} {
		if _, got := app.exitReason(runResult{code: 1, output: output}); got != "entrypoint exited with code 1: "+want {
			t.Errorf("%q becomes %q", output, got)
		}
	}
}

func TestRestoreIsNotReportedAsAFailedCheck(t *testing.T) {
	held := condition{configured: true, hold: &guestwire.Hold{Code: codes.AwaitsData, Reason: guestwire.ReasonRestoringVolumes}}
	if s, _ := held.computeStatus(time.Now()); s.Phase != guestwire.PhaseStarting || s.Reason != guestwire.ReasonRestoringVolumes {
		t.Errorf("a held guest has the status %+v; want it to be starting, with the node's reason", s)
	}
}

func TestFailedCheckIsReportedWithItsOutput(t *testing.T) {
	a := &agent{procs: startReaper(t), secrets: &secretstore.Store{}}
	for output, want := range map[string]string{
		guestwire.ReasonRestoringVolumes: "health check exited with code 1: " + guestwire.ReasonRestoringVolumes, // an app cannot pose as the node
		"no such table":                  "health check exited with code 1: no such table",
	} {
		check := process.Command{Argv: []string{"/bin/sh", "-c", `echo "$0"; exit 1`, output}, Dir: "/", As: currentAccount()}
		if err := a.runCheck(t.Context(), check); err == nil || err.Error() != want {
			t.Errorf("a check that prints %q is reported as %v, want %q", output, err, want)
		}
	}
}
