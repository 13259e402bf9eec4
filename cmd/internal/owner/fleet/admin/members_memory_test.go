package admin

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestTheKitKnowsTheLimitsThatTheNetworkHasForgotten(t *testing.T) {
	t.Parallel()
	sandbox, limits := stmt.KeyOf(clienttest.Key(7)), api.Quota{Replicas: 2}
	c := clienttest.NewNode(t).Dial(func(cfg *client.Config) { cfg.QuotasDir = t.TempDir() })
	RememberQuota(t.Context(), c, sandbox, limits)
	for key, want := range map[stmt.Key]api.Quota{sandbox: limits, stmt.KeyOf(clienttest.Key(8)): {}} {
		if got, err := ForgottenQuota(t.Context(), c, key); err != nil || got != want {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}
