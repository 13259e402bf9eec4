package checkpoints

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestAnAbsentStandbyMayHaveMoreCheckpoints(t *testing.T) {
	h := shiptest.NewHolder(t)
	h.Dead.Store(h.B.Key, true)
	var told []string
	ctx := progress.WithObserver(h.Ctx, func(e progress.Event) { told = append(told, e.Text) })
	i := h.Now()
	must(t, NoteAbsentHosts(ctx, h.Client, i, client.DiskSurvey{})) // b is no host yet
	i.Protection = []api.Protection{{Holder: h.A.Key, Copies: []api.Copy{{Node: h.B.Key}}}}
	must(t, NoteAbsentHosts(ctx, h.Client, i, client.DiskSurvey{}))
	if want := []string{"node b does not answer; it may have more checkpoints"}; !slices.Equal(told, want) {
		t.Errorf("got %q, want %q", told, want)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
