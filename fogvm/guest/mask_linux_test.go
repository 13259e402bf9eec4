package guest

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/codes"
)

func TestReasonsHideSecrets(t *testing.T) {
	v := &secretStore{
		secrets: []Secret{{Name: "key", Value: []byte("first line\nsecond line\n")}},
		bundled: []string{"PORT=5432", "USER=hunter", "URL=postgres://app:hunter22@db/shop"},
	}
	app := &supervisor{mask: v.maskSecrets}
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
	held := condition{configured: true, hold: &Hold{Code: codes.AwaitsData, Reason: ReasonRestoringVolumes}}
	if s, _ := held.computeStatus(time.Now()); s.Phase != PhaseStarting || s.Reason != ReasonRestoringVolumes {
		t.Errorf("a held guest has the status %+v; want it to be starting, with the node's reason", s)
	}
}

func TestFailedCheckIsReportedWithItsOutput(t *testing.T) {
	a := &agent{procs: startReaper(t), secrets: &secretStore{}}
	for output, want := range map[string]string{
		ReasonRestoringVolumes: "health check exited with code 1: " + ReasonRestoringVolumes, // an app cannot pose as the node
		"no such table":        "health check exited with code 1: no such table",
	} {
		check := command{argv: []string{"/bin/sh", "-c", `echo "$0"; exit 1`, output}, dir: "/", as: currentAccount()}
		if err := a.runCheck(t.Context(), check); err == nil || err.Error() != want {
			t.Errorf("a check that prints %q is reported as %v, want %q", output, err, want)
		}
	}
}
