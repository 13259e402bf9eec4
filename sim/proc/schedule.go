package proc

import (
	"context"
	"slices"
	"time"
)

// scheduledAction is something to do at a time of the run.
type scheduledAction struct {
	at time.Duration
	do func(context.Context) error
}

// insertByTime adds d to a list that is sorted by time, after the entries with the same time.
func insertByTime(list []scheduledAction, d scheduledAction) []scheduledAction {
	i := slices.IndexFunc(list, func(e scheduledAction) bool { return e.at > d.at })
	if i < 0 {
		i = len(list)
	}
	return slices.Insert(list, i, d)
}
