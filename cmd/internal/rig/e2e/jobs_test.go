//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
)

// scheduleLines give an instance a job that waits for a file, and one that runs each minute.
const scheduleLines = `WORKDIR /data
ENV GREETING=hello
SCHEDULE --name=wait @yearly echo $GREETING $PWD $FORMATION_JOB; until [ -e /run/go ]; do sleep 1; done; echo moved >&2; exit 3
SCHEDULE --name=tick --zone=Europe/Berlin "* * * * *" true
`

// startJobs starts runs before a move, and returns the check for the time after it.
func (f *fleet) startJobs(t *testing.T, u user, name string) (check func()) {
	u.must("jobs", "add", name, "slow", "@yearly", "--time-limit", "1s", "--", "sleep", "600")
	if out, talk, code := u.run("jobs", "run", name, "slow"); code != 143 || !strings.Contains(talk, "timed-out") {
		t.Errorf("a run over its limit: exit %d: %s%s", code, out, talk)
	}
	run := rig.LastLine(u.must("jobs", "run", name, "wait", "--detach"))
	return func() {
		u.must("manage", "exec", name, "--", "touch", "/run/go")
		f.eventually(2*time.Minute, "the runs to end", func() error {
			var report api.JobReport
			must(t, json.Unmarshal([]byte(u.must("jobs", name, "--json")), &report))
			ended, ticked := false, false
			for _, r := range report.Runs {
				ended = ended || r.ID == run && r.ExitCode != nil && *r.ExitCode == 3
				ticked = ticked || r.Job == "tick" && r.State == "succeeded"
			}
			if !ended || !ticked {
				return fmt.Errorf("%+v", report)
			}
			return nil
		})
		if out := u.must("jobs", "logs", name, run); out != "hello /data wait\nmoved\n" {
			t.Errorf("the output of a run that has moved: %q", out)
		}
		if _, talk, _ := u.run("status", name); !strings.Contains(talk, "the job wait of "+name+" has failed with exit code 3") {
			t.Errorf("form status: %s", talk)
		}
		t.Log(u.must("jobs", name))
	}
}
