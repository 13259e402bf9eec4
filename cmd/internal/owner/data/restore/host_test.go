package restore

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
)

func TestARefusalByTheQuotaGivesItsRemedy(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, serving := n.Dial(), n.AddInstance("web")
	n.RunReplica(serving.ID)
	n.StatusWord.Store(api.StatusFailure)
	n.Code.Store(codes.OverQuota)
	ctx, _ := clienttest.Listen(t)
	restore := restoreJob{Client: c, plan: &Plan{}, inst: n.AddInstance("clone")}
	for verb, err := range map[string]error{"ship": await.Ready(ctx, c, serving.ID, await.Release{Pack: clienttest.SomePack}), "restore": restore.awaitHost(ctx)} {
		if _, hints, _ := client.Explain(err); len(hints) != 2 || !slices.ContainsFunc(hints, edit.QuotaRemedy.Equal) { // and form explain
			t.Errorf("%s: the hints are %q", verb, hints)
		}
	}
	if got := status.FailureHint(c, n.Instance(c, serving.ID)); !got.Equal(edit.QuotaRemedy) {
		t.Errorf("status: the hint is %q", got)
	}
}
