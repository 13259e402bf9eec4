package guest

import (
	"fmt"
	"os"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

func TestARunThatHasEndedIsNotRepeated(t *testing.T) {
	waiting := guestwire.Status{Phase: guestwire.PhaseStarting, Prepared: true}
	running := guestwire.Status{Phase: guestwire.PhaseReady, Prepared: true, Started: true}
	done, failed := running, running
	done.Why, failed.Phase, failed.Why = codes.Why{Code: codes.Completed}, guestwire.PhaseFailed, codes.Why{Code: codes.Exited, ExitCode: 3}
	web := serviceState{Service: &guestwire.Service{Name: "web"}, status: running}
	for name, c := range map[string]struct {
		last     guestwire.Status
		isJob    bool
		nextRun  string
		lostDisk int // 1 or 2
		want     string
	}{
		"completed":                   {done, false, "a", 0, "ready ready restore has completed"},
		"with another disk":           {done, false, "a", 1, "ready ready restore has completed"},
		"with other volumes":          {done, false, "a", 2, "ready ready restore has completed"},
		"failed":                      {failed, false, "a", 0, "ready other restore: it has failed, and runs again only when form up names it or its profile"},
		"failed, and others await it": {failed, true, "a", 0, "failed exited restore: it has failed, and runs again only when form up names it or its profile"},
		"still running":               {running, false, "a", 0, "starting starting restore: it is starting"},
		"asked for again":             {done, false, "b", 0, "starting starting restore: it is starting"},
	} {
		t.Run(name, func(t *testing.T) {
			disks := endedRuns{t.TempDir(), t.TempDir()}
			boot := func(id string) (*serviceGroup, *member) {
				s := &guestwire.Service{Name: "restore", Job: c.isJob, Config: guestwire.Config{Settings: run.Settings{RunOnce: id}}}
				g := &serviceGroup{runs: disks, members: []*member{{Service: s}}}
				check(t, g.loadOutcomes())
				return g, g.members[0]
			}
			g, m := boot("a")
			g.trackOutcome(m, c.last)
			if c.lostDisk > 0 {
				check(t, os.RemoveAll(disks[c.lostDisk-1]))
			}
			g, m = boot(c.nextRun)
			m.status = g.trackOutcome(m, waiting)
			s, _ := combineStatuses([]serviceState{web, m.serviceState}, false)
			if got := fmt.Sprintf("%s %s %s", s.Phase, s.Why.Code, s.Reason); got != c.want {
				t.Errorf("after the next boot: %q, want %q", got, c.want)
			}
		})
	}
}
