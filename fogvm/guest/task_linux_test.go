package guest

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
)

func TestTaskWaitsForItsSecretsAndRunsOnce(t *testing.T) {
	a := newAgent(slog.New(slog.DiscardHandler), nil)
	a.cond.configured = true
	check(t, a.prepareTask(Config{Task: &Task{ID: "one", Secrets: 1}}, command{}, a.secrets.envVariables))
	if s := <-a.statuses; s.Phase != PhaseStarting {
		t.Errorf("without its secret the task is %s, want starting", s.Phase)
	}
	check(t, a.secrets.replaceAll([]Secret{{Name: "A", Value: []byte("1"), Env: true}}))
	a.workers.Wait()
	if s := <-a.statuses; s.Phase != PhaseReady {
		t.Errorf("with its secret the task is %s, want ready", s.Phase)
	}
	if _, err := a.claimTask("other"); !errors.Is(err, ErrNoTask) {
		t.Errorf("another task: %v", err)
	}
	task, err := a.claimTask("one")
	if err != nil || !slices.Equal(task.cmd.env, []string{"A=1"}) {
		t.Fatalf("%+v, %v", task, err)
	}
	if _, err := a.claimTask("one"); !errors.Is(err, ErrNoTask) {
		t.Errorf("a second time: %v", err)
	}
	task.abandon.Reset(0)
	if s := <-a.statuses; s.Reason != ReasonTaskAbandoned {
		t.Errorf("status after the task was abandoned: %+v, want ReasonTaskAbandoned", s)
	}
}
