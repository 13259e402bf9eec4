package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestARefusalByTheQuotaGivesItsRemedy(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, serving := n.dial(), n.addInstance("web")
	n.runReplica(serving.ID)
	n.status.Store(api.StatusFailure)
	n.code.Store(codes.OverQuota)
	ctx, _ := listen(t)
	restore := restoreJob{Client: c, plan: &RestorePlan{}, inst: n.addInstance("clone")}
	for verb, err := range map[string]error{"ship": c.WaitReady(ctx, serving.ID, Ready{Pack: somePack}), "restore": restore.awaitHost(ctx)} {
		if _, hints, _ := Explain(err); len(hints) != 2 || !slices.Contains(hints, QuotaRemedy.String()) { // and form manage explain
			t.Errorf("%s: the hints are %q", verb, hints)
		}
	}
	if got := c.FailureHint(n.instance(c, serving.ID)); got != QuotaRemedy.String() {
		t.Errorf("status: the hint is %q", got)
	}
}
