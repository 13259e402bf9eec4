// Package planned gives the console's dialogs the plan of a verb, so that they show what the command line prints.
//
// It words nothing itself.
package planned

import (
	"context"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// Plan has what the command line prints before it acts.
type Plan struct {
	Notes    []Line `json:"notes"`
	Warnings []Line `json:"warnings"`
}

// Line is a note or a warning.
type Line struct {
	advice.Shown
	Hints []advice.Shown `json:"hints"`
}

// Collect returns the notes and warnings of a verb that only plans. It passes all other events on.
func Collect(ctx context.Context, verb func(context.Context) error) (Plan, error) {
	var mu sync.Mutex
	p := Plan{Notes: []Line{}, Warnings: []Line{}}
	err := verb(progress.WithObserver(ctx, func(e progress.Event) {
		mu.Lock()
		defer mu.Unlock()
		switch e.Type {
		case progress.TypeNote:
			p.Notes = append(p.Notes, lineOf(e))
		case progress.TypeWarning:
			p.Warnings = append(p.Warnings, lineOf(e))
		default:
			progress.Emit(ctx, e)
		}
	}))
	return p, err
}

func lineOf(e progress.Event) Line {
	message, hints := e.Message().CutHints()
	return Line{message.Show(), advice.ShowAll(hints)}
}

// Show turns a verb that only plans into a call that returns its Plan.
func Show[In any](verb func(context.Context, *client.Client, In) error) func(context.Context, *client.Client, In) (Plan, error) {
	return func(ctx context.Context, c *client.Client, in In) (Plan, error) {
		return Collect(ctx, func(ctx context.Context) error { return verb(ctx, c, in) })
	}
}

// ShowFor is Show for a verb whose result only its next step needs.
func ShowFor[In, Out any](verb func(context.Context, *client.Client, In) (Out, error)) func(context.Context, *client.Client, In) (Plan, error) {
	return Show(func(ctx context.Context, c *client.Client, in In) error {
		_, err := verb(ctx, c, in)
		return err
	})
}

// OnApp is Show for a verb about the app that its input names.
func OnApp[In route.AppFinder](verb func(context.Context, *client.Client, api.Instance, In) error) func(context.Context, *client.Client, In) (Plan, error) {
	return route.OnApp(func(ctx context.Context, c *client.Client, i api.Instance, in In) (Plan, error) {
		return Collect(ctx, func(ctx context.Context) error { return verb(ctx, c, i, in) })
	})
}
