package rollback

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
)

func TestReleasesNameTheUndoneOneAndTheWayBack(t *testing.T) {
	r := shiptest.NewReleases(t)
	broken := r.ShipBroken()
	list, err := Releases(t.Context(), r.Client, r.Instance())
	must(t, err)
	if len(list) != 2 {
		t.Fatalf("the releases are %+v", list)
	}
	if got := list[0]; got.Pack != broken.Pack || got.State != edit.ReleaseUndone || got.Why != "it exits" || got.Number != list[1].Number+1 {
		t.Errorf("the latest release is %+v", got)
	}
	step, err := PlanToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance()})
	must(t, err)
	if list[1].Pack != r.First.Pack || list[1].State != edit.ReleaseCurrent || step.Back != 1 || step.Disks != DisksStay {
		t.Fatalf("the release that serves is %+v, with the step %+v", list[1], step)
	}

	_, err = ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance(), Back: step.Back, Pack: broken.Pack})
	if !errors.Is(err, edit.ErrStalePlan) || r.Spec().Pack != broken.Pack {
		t.Errorf("a rollback that leads to another pack than was agreed: %v", err)
	}
	_, err = ToPack(t.Context(), r.Client, PackRequest{Instance: r.Instance(), Back: step.Back, Pack: step.Pack})
	if err != nil || r.Spec().Pack != r.First.Pack {
		t.Errorf("the agreed rollback: %v", err)
	}
}
