package client

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

func TestRefusalOfAnEarlierChangeIsNoFailureYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Client{}
		hasFailed := func(generation uint64) bool {
			return (&Waiting{c: c}).HasFailed(api.Instance{
				ID: "a", Generation: generation, Status: api.StatusFailure, Code: codes.ChangeRefused,
				Replicas: []api.Replica{{Generation: 1, Ready: true, Code: codes.ChangeRefused}},
			})
		}
		if !hasFailed(2) {
			t.Error("the refusal of the only change does not count at once")
		}
		for generation := uint64(3); generation < 5; generation++ {
			if hasFailed(generation) {
				t.Errorf("change %d fails before its node has seen it", generation)
			}
			if <-time.After(refusalGrace); !hasFailed(generation) {
				t.Errorf("a lasting refusal of change %d does not count in the command's next wait", generation)
			}
		}
	})
}

// The node refuses the first change, and has not judged the second when the wait begins.
func TestUndoingARefusedChangeSucceeds(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i, host := n.dial(), n.addInstance("web"), n.join("rome", nodeKey, false)
	ctx, heard := listen(t)
	publish := func(code codes.Code) {
		claim := crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Pack: somePack, SpecGeneration: n.instance(c, i.ID).Generation}
		claim.SetReason(codes.Why{Code: code}, string(code))
		host.publish(i.ID, claim)
	}
	publish(codes.ChangeRefused)
	n.wanted.Store(1)
	n.code.Store(codes.ChangeRefused)
	n.status.Store(api.StatusFailure)
	must(t, c.Change(ctx, i, func(s *crdt.Spec) { s.MemoryBytes = 2 << 30 }))
	must(t, c.ServeUntilStored(ctx, cid.MustParse(somePack), i.ID, nil, time.Minute))
	if err := c.WaitReady(ctx, i.ID, Ready{Pack: somePack}); !errors.As(err, new(ReleaseFailure)) {
		t.Fatalf("the refused change ends with %v", err)
	}

	must(t, c.Change(ctx, i, func(s *crdt.Spec) { s.MemoryBytes = 256 << 20 }))
	_, err := c.Wait(ctx, i.ID, func(w *Waiting, now api.Instance) (bool, error) {
		if w.HasFailed(now) {
			return false, errors.New("the old refusal counts")
		}
		n.status.Store(api.StatusSuccess)
		publish("")
		return true, nil
	})
	must(t, errors.Join(err, c.WaitReady(ctx, i.ID, Ready{Pack: somePack})))
	if warnings := heard.texts(progress.TypeWarning); len(warnings) > 0 {
		t.Errorf("the warnings are %q", warnings)
	}
}
