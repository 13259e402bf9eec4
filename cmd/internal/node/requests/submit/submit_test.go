package submit

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The API reports a change with missing dependencies as pending. It applies when they arrive.
func TestChangeWithMissingDependenciesIsPending(t *testing.T) {
	id := &identity.Identity{Key: nodetest.NewKey(t)}
	id.Name = "open"
	r := nodetest.OpenState(t, id)
	au := nodetest.NewAuthor(t, nodetest.NewKey(t), id.Network())
	instance, made, err := au.Create(appspec.Spec{
		Name: "web", Replicas: 1,
		Pack:  "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi",
		Phase: appspec.PhaseRunning,
	})
	if err != nil {
		t.Fatal(err)
	}
	changed, err := au.Set(instance, func(s *appspec.Spec) { s.Restart++ })
	if err != nil {
		t.Fatal(err)
	}
	sub := New(Config{State: r, Identity: id, Now: time.Now})
	_, err = sub.Submit(t.Context(), changed...)
	var p *api.Problem
	if !errors.As(err, &p) || p.Exit != api.ExitFailed || p.Hint == "" {
		t.Errorf("Submit before the change's dependencies: %+v, want a failure with a hint", err)
	}
	if _, err := sub.Submit(t.Context(), made...); err != nil {
		t.Fatal(err)
	}
	if s, there := r.View().Instance(instance); !there || s.Restart != 1 {
		t.Errorf("the change was not applied after its dependencies arrived: %+v, %v", s, there)
	}
}

// Every refusal by the state has a hint, unless the request itself is invalid.
func TestRefusalsSayWhatToDo(t *testing.T) {
	for _, c := range []struct {
		err  error
		exit int
		hint bool
	}{
		{crdt.ErrPending, api.ExitFailed, true}, {crdt.ErrFrozen, api.ExitFailed, true}, {crdt.ErrStale, api.ExitFailed, true},
		{crdt.ErrQuota, api.ExitUsage, true}, {crdt.ErrNotMember, api.ExitNotAllowed, true}, {stmt.ErrNetwork, api.ExitUsage, true},
		{stmt.ErrInvalid, api.ExitUsage, false}, {stmt.ErrTooLarge, api.ExitUsage, false}, {crdt.ErrNotFound, api.ExitNotFound, false},
	} {
		var p *api.Problem
		if err := Problem(c.err); !errors.As(err, &p) || p.Exit != c.exit || (p.Hint != "") != c.hint {
			t.Errorf("%v: %+v", c.err, err)
		}
	}
}
