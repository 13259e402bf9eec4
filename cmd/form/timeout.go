package main

import (
	"context"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// withTimeout applies --timeout. Only a terminal shows steps, so it keeps the title of the one that the timeout ends.
func (a *app) withTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	var first sync.Once
	var titles sync.Map // by step
	return progress.WithObserver(ctx, func(e progress.Event) {
		switch e.Type {
		case progress.TypeStart, progress.TypeTitle, progress.TypeState:
			titles.Store(e.Step, e.Text)
		case progress.TypeEnd:
			if title, known := titles.LoadAndDelete(e.Step); known && ctx.Err() != nil {
				first.Do(func() { a.overdueStep = title.(string) })
			}
		}
		progress.Emit(ctx, e)
	}), cancel
}
