package secrets

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

// Change sets or removes one secret.
type Change struct {
	Name   string
	Value  []byte
	Env    *bool // as for Set
	Remove bool
	// NoRestart leaves a running program its earlier variable, so that several changes need only one restart.
	NoRestart bool
}

// Changed tells what Apply has done.
type Changed struct {
	IsSigned bool
	Nodes    int // that can read a new value
}

// Apply makes a change, and brings it to the program. A program reads its variables only at its start, so for a
// variable Apply restarts the replicas in turn, and waits until they are ready. It starts no instance that is stopped.
func Apply(ctx context.Context, c *client.Client, i api.Instance, change Change) (done Changed, err error) {
	wasVariable, err := isVariable(ctx, c, i, change.Name)
	if err != nil {
		return done, err
	}
	if change.Remove {
		err = Remove(ctx, c, i, change.Name)
	} else {
		done.Nodes, err = Set(ctx, c, i, change.Name, change.Value, change.Env)
	}
	if err != nil {
		return done, err
	}
	done.IsSigned = true
	becomesVariable, err := isVariable(ctx, c, i, change.Name)
	switch {
	case err != nil:
		return done, err
	case !wasVariable && !becomesVariable, !mayRunProgram(i):
		return done, nil
	case change.NoRestart:
		progress.Note(ctx, client.KindSecrets, "the program of %s keeps its variables until it restarts: {form restart %[1]s}", i.Name)
		return done, nil
	}
	return done, restartFor(ctx, c, i, change.Name)
}

func isVariable(ctx context.Context, c *client.Client, i api.Instance, name string) (bool, error) {
	list, err := List(ctx, c, i)
	return slices.ContainsFunc(list, func(s api.Secret) bool { return s.Name == name && s.Env }), err
}

// mayRunProgram reports whether a replica may have started its program, and has not come to rest. A silent node counts.
// A job that has completed must not run again.
func mayRunProgram(i api.Instance) bool {
	if appinfo.IsStopped(i) || slices.Contains(appinfo.ListStoppedServices(i.Spec.Env), i.Service) || len(i.Spec.HeldFor) > 0 {
		return false
	}
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return !slices.Contains([]codes.Code{codes.Completed, codes.SwitchedOff, codes.AwaitsData}, r.Code)
	})
}

func restartFor(ctx context.Context, c *client.Client, i api.Instance, name string) error {
	if i.Confidential && appinfo.WhyUndone(i) != "" { // see edit.RequireTrustedServing
		return usererr.Errorf(api.ExitFailed, "the change of %s is signed, but %s was not restarted, because a node reports that its last release is undone",
			name, i.Name).
			Hint("to keep the previous release: {form rollback %s}", i.Name).Hint("then: {form restart %s}", i.Name)
	}
	client.NoteWholeVM(ctx, i)
	progress.Note(ctx, client.KindSecrets, "restarting %s, because its program reads %s as a variable", i.Name, name)
	restart := edit.Edit{Restarts: true, Check: edit.RequireTrustedServing, Change: func(s *appspec.Spec) { s.Paused = false }}
	if err := edit.SignNext(ctx, c, i, restart); err != nil {
		return usererr.Errorf(client.ExitCode(err), "the change of %s is signed, but %s was not restarted: %w", name, i.Name, err).
			Hint("{form restart %s}", i.Name)
	}
	_, err := await.FinishChange(ctx, c, i, await.Finish{Wait: true})
	return err
}
