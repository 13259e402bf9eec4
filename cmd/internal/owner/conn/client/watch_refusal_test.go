package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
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
			<-time.After(refusalGrace)
			if !hasFailed(generation) {
				t.Errorf("a lasting refusal of change %d does not count in the command's next wait", generation)
			}
		}
	})
}
