package rollback

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestThePlanOfARollbackTellsWhatBecomesOfTheDisk(t *testing.T) {
	r := shiptest.NewReleases(t)
	must(t, ship.Update(t.Context(), r.Client, r.Instance(), variable("DB", "new")))
	r.BecomeReady()
	request := ReleaseRequest{Instance: r.Instance()}
	p, err := PlanToRelease(t.Context(), r.Client, request)
	must(t, err)
	ctx, heard := clienttest.Listen(t)
	p.Describe(ctx, request)
	name := request.Instance.Name
	want := name + " returns to release 1: variable DB removed\n" + name + " keeps its present disk"
	if got := strings.Join(heard.Texts(progress.TypeNote), "\n"); !strings.HasPrefix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
