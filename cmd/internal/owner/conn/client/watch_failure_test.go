package client

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
)

// form keeps waiting for an app that exits until its database answers, but gives up on one that
// never starts.
func TestRestartingAppGetsAGracePeriod(t *testing.T) {
	t.Parallel()
	restarting := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "unhealthy", Pack: "new", Generation: 1}}}
	given := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "failed", Pack: "new", Generation: 1}}}
	begun := time.Unix(1000, 0)
	j := failureJudge{}
	for _, tc := range []struct {
		after  time.Duration
		i      api.Instance
		failed bool
	}{
		{time.Minute, restarting, false},
		{time.Minute + 20*time.Second, restarting, false},
		{time.Minute + 25*time.Second, api.Instance{Status: api.StatusPending}, false},
		{time.Minute + 35*time.Second, restarting, false},
		{time.Minute + 35*time.Second + time.Minute, restarting, false}, // as long as a guest reports a failed start
		{time.Minute + 35*time.Second + RestartGrace, restarting, true},
		{4 * time.Minute, api.Instance{Status: api.StatusSuccess}, false},
		{4*time.Minute + time.Second, given, true},
	} {
		if got := j.hasFailed(tc.i, begun.Add(tc.after)); got != tc.failed {
			t.Errorf("%s of %s after %s: %v", tc.i.Status, "new", tc.after, got)
		}
	}
}

func TestAHoldersClaimGetsTimeToArrive(t *testing.T) {
	start := time.Unix(1000, 0)
	j, i := failureJudge{}, api.Instance{Status: api.StatusFailure, Code: codes.NodeSilent}
	if j.hasFailed(i, start) || !j.hasFailed(i, start.Add(claimGrace)) {
		t.Errorf("without a claim, the failure must count after %v", claimGrace)
	}
	j, i.Replicas = failureJudge{}, []api.Replica{{Live: "dead", Generation: 1}}
	if !j.hasFailed(i, start) {
		t.Error("a dead holder is no failure")
	}
}
