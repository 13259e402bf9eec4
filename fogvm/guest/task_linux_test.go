package guest

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestTaskWaitsForItsSecretsAndRunsOnce(t *testing.T) {
	a := newAgent(slog.New(slog.DiscardHandler), nil)
	a.cond.configured = true
	check(t, a.prepareTask(guestwire.Config{Task: &guestwire.Task{ID: "one", Secrets: 1}}, process.Command{}, a.secrets.EnvVariables))
	if s := <-a.statuses; s.Phase != guestwire.PhaseStarting {
		t.Errorf("without its secret the task is %s, want starting", s.Phase)
	}
	check(t, a.secrets.ReplaceAll([]guestwire.Secret{{Name: "A", Value: []byte("1"), Env: true}}))
	a.workers.Wait()
	if s := <-a.statuses; s.Phase != guestwire.PhaseReady {
		t.Errorf("with its secret the task is %s, want ready", s.Phase)
	}
	if _, err := a.claimTask("other"); !errors.Is(err, guestwire.ErrNoTask) {
		t.Errorf("another task: %v", err)
	}
	task, err := a.claimTask("one")
	if err != nil || !slices.Equal(task.cmd.Env, []string{"A=1"}) {
		t.Fatalf("%+v, %v", task, err)
	}
	if _, err := a.claimTask("one"); !errors.Is(err, guestwire.ErrNoTask) {
		t.Errorf("a second time: %v", err)
	}
	task.abandon.Reset(0)
	if s := <-a.statuses; s.Reason != guestwire.ReasonTaskAbandoned {
		t.Errorf("status after the task was abandoned: %+v, want ReasonTaskAbandoned", s)
	}
}
