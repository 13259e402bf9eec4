package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// endedRunsFolder has a file for each run.Settings.RunOnce that has ended. The files stay, because a rollback may bring a run back.
const endedRunsFolder = ".formation-ended"

// endedRuns are the folders that record those runs. Each disk has one, because a restore may replace either disk alone.
type endedRuns []string

func endedRunsOf(cfg guestwire.Config) endedRuns {
	if len(cfg.Volumes) == 0 {
		return endedRuns{"/" + endedRunsFolder}
	}
	return endedRuns{"/" + endedRunsFolder, filepath.Join(volumesHome, endedRunsFolder)}
}

// runOutcome is how a run has ended. It lacks the program's output, which may quote a secret.
type runOutcome struct {
	Failed   bool `json:"failed,omitempty"`
	ExitCode int  `json:"exit_code,omitempty"`
}

// load returns nil for a run that has not ended. name is the run's ID, and in a shared VM also the service.
func (folders endedRuns) load(name string) (*runOutcome, error) {
	for _, folder := range folders {
		text, err := os.ReadFile(filepath.Join(folder, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("find out whether the service has run before: %w", err)
		}
		var o runOutcome
		if len(text) > 0 && json.Unmarshal(text, &o) != nil {
			o = runOutcome{Failed: true} // the file alone proves the end
		}
		return &o, nil
	}
	return nil, nil
}

// save records the end of a run, after all that the run has written. The file of a success is empty, so it fits on a full disk.
func (folders endedRuns) save(name string, o runOutcome) (err error) {
	var text []byte
	if o.Failed {
		if text, err = json.Marshal(o); err != nil {
			return err
		}
	}
	for _, folder := range folders {
		err = errors.Join(err, os.MkdirAll(folder, 0o700), syncFolder(folder))
	}
	for _, folder := range folders {
		err = errors.Join(err, os.WriteFile(filepath.Join(folder, name), text, 0o600), syncFolder(folder))
	}
	return err
}

// asEvent returns the report of a service that does not run again.
func (o runOutcome) asEvent() appEvent {
	const next = ", and runs again only when form up names it or its profile"
	if o.Failed {
		return appEvent{failed: true, why: codes.Why{Code: codes.Exited, ExitCode: o.ExitCode}, reason: "it has failed" + next}
	}
	return appEvent{done: true, why: codes.Why{Code: codes.Completed}, reason: "it has completed" + next}
}

// asStatus is asEvent for a service of a shared VM. Unless others wait for that service, its old failure
// must not keep a later release from becoming ready.
func (o runOutcome) asStatus(s guestwire.Status, isJob bool) guestwire.Status {
	e := o.asEvent()
	s.Phase, s.Why, s.Reason, s.Started = guestwire.PhaseReady, e.why, e.reason, true
	if o.Failed && isJob {
		s.Phase = guestwire.PhaseFailed
	} else if o.Failed {
		s.Why = codes.Why{Code: codes.Other}
	}
	return s
}

// limitToOneRun makes the supervisor of a service with its own VM record the end of its run. It returns the
// outcome if an earlier boot has done so.
func (a *agent) limitToOneRun(app *supervisor, cfg guestwire.Config) (*runOutcome, error) {
	if cfg.RunOnce == "" || cfg.Member != nil { // the VM's agent has the records of a member
		return nil, nil
	}
	runs, report := endedRunsOf(cfg), app.report
	app.report = func(e appEvent) {
		if e.done || e.failed {
			if err := runs.save(cfg.RunOnce, runOutcome{e.failed, e.why.ExitCode}); err != nil {
				fmt.Fprintf(app.out, "[cannot record that the service has run: %v]\n", err)
			}
		}
		report(e)
	}
	return runs.load(cfg.RunOnce)
}

func (m *member) nameRun() string { return m.Config.RunOnce + "-" + m.Name }

// loadOutcomes finds the services that have had their run. The volume disk must be mounted.
func (g *serviceGroup) loadOutcomes() (err error) {
	for _, m := range g.members {
		if m.Config.RunOnce == "" {
			continue
		}
		if m.outcome, err = g.runs.load(m.nameRun()); err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return nil
}

// trackOutcome records the end of a service's one run. It returns the status to publish for a report of the service's agent.
func (g *serviceGroup) trackOutcome(m *member, s guestwire.Status) guestwire.Status {
	switch {
	case m.Config.RunOnce == "":
	case m.outcome != nil && s.Prepared && !s.Started:
		return m.outcome.asStatus(s, m.Job)
	case m.outcome == nil && s.Started && (s.Phase == guestwire.PhaseFailed || serviceState{status: s}.isCompleted()):
		m.outcome = &runOutcome{s.Phase == guestwire.PhaseFailed, s.Why.ExitCode}
		if err := g.runs.save(m.nameRun(), *m.outcome); err != nil {
			fmt.Fprintf(g.vm.output, "%s[cannot record that the service has run: %v]\n", guestwire.LogPrefix(m.Name), err)
		}
	}
	return s
}
