package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

func TestAnAbsentStandbyMayHaveMoreCheckpoints(t *testing.T) {
	h := newHolder(t)
	h.dead.Store(h.b.key, true)
	var told []string
	ctx := progress.WithObserver(h.ctx, func(e progress.Event) { told = append(told, e.Text) })
	i := h.now()
	must(t, h.c.NoteAbsentHosts(ctx, i, DiskSurvey{})) // b is no host yet
	i.Protection = []api.Protection{{Holder: h.a.key, Copies: []api.Copy{{Node: h.b.key}}}}
	must(t, h.c.NoteAbsentHosts(ctx, i, DiskSurvey{}))
	if want := []string{"node b does not answer; it may have more checkpoints"}; !slices.Equal(told, want) {
		t.Errorf("got %q, want %q", told, want)
	}
}
