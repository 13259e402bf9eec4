package client

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
)

// A daemon that omits a replica's generation may report the previous release's failure for a new
// one.
func TestOldReleasesFailureIsTolerated(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name  string
		r     api.Replica
		older bool
	}{
		{"the old pack fails", api.Replica{Pack: "old"}, true},
		{"the new pack fails", api.Replica{Pack: "new"}, false},
		{"the old pack serves, and the change is refused", api.Replica{Pack: "old", Ready: true}, false},
		{"the daemon reports the generation", api.Replica{Pack: "old", Generation: 2}, false},
		{"no pack yet", api.Replica{}, false},
		{"the replica's node is dead", api.Replica{Pack: "old", Live: "dead"}, false},
	} {
		if got := mayBeOldFailure(api.Instance{Replicas: []api.Replica{tc.r}}, "new"); got != tc.older {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// form keeps waiting for an app that exits until its database answers, but gives up on one that
// never starts.
func TestRestartingAppGetsAGracePeriod(t *testing.T) {
	t.Parallel()
	restarting := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "unhealthy", Pack: "new", Generation: 1}}}
	given := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "failed", Pack: "new", Generation: 1}}}
	begun := time.Unix(1000, 0)
	j := failureJudge{begun: begun}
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
		if got := j.hasFailed(tc.i, "new", begun.Add(tc.after)); got != tc.failed {
			t.Errorf("%s of %s after %s: %v", tc.i.Status, "new", tc.after, got)
		}
	}
}

func TestAHoldersClaimGetsTimeToArrive(t *testing.T) {
	start := time.Unix(1000, 0)
	j, i := failureJudge{begun: start}, api.Instance{Status: api.StatusFailure, Code: codes.NodeSilent}
	if j.hasFailed(i, "", start) || !j.hasFailed(i, "", start.Add(claimGrace)) {
		t.Errorf("without a claim, the failure must count after %v", claimGrace)
	}
	j, i.Replicas = failureJudge{begun: start}, []api.Replica{{Live: "dead", Generation: 1}}
	if !j.hasFailed(i, "", start) {
		t.Error("a dead holder is no failure")
	}
}
