package client

import (
	"errors"
	"testing"
)

func TestReleasesNameTheUndoneOneAndTheWayBack(t *testing.T) {
	r := newReleases(t)
	broken := r.shipBroken()
	list, err := r.c.Releases(t.Context(), r.instance())
	must(t, err)
	if len(list) != 2 {
		t.Fatalf("the releases are %+v", list)
	}
	if got := list[0]; got.Pack != broken.Pack || got.State != ReleaseUndone || got.Why != "it exits" || got.Number != list[1].Number+1 {
		t.Errorf("the latest release is %+v", got)
	}
	step, err := r.c.PlanRollback(t.Context(), RollbackRequest{Instance: r.instance()})
	must(t, err)
	if list[1].Pack != r.first.Pack || list[1].State != ReleaseCurrent || step.Back != 1 || step.Disks != DisksStay {
		t.Fatalf("the release that serves is %+v, with the step %+v", list[1], step)
	}

	_, err = r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance(), Back: step.Back, Pack: broken.Pack})
	if !errors.Is(err, ErrStalePlan) || r.spec().Pack != broken.Pack {
		t.Errorf("a rollback that leads to another pack than was agreed: %v", err)
	}
	_, err = r.c.Rollback(t.Context(), RollbackRequest{Instance: r.instance(), Back: step.Back, Pack: step.Pack})
	if err != nil || r.spec().Pack != r.first.Pack {
		t.Errorf("the agreed rollback: %v", err)
	}
}
