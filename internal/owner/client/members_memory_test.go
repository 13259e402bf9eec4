package client

import (
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestTheKitKnowsTheLimitsThatTheNetworkHasForgotten(t *testing.T) {
	t.Parallel()
	c, sandbox, limits := newNode(t).dial(), stmt.KeyOf(testKey(7)), api.Quota{Replicas: 2}
	c.cfg.QuotasDir = t.TempDir()
	c.RememberQuota(t.Context(), sandbox, limits)
	for key, want := range map[stmt.Key]api.Quota{sandbox: limits, stmt.KeyOf(testKey(8)): {}} {
		if got, err := c.ForgottenQuota(t.Context(), key); err != nil || got != want {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}
