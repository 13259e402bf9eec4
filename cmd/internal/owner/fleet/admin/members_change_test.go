package admin

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestARemovalWarnsTheMemberWhoRemovesItself(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	for key, isCaller := range map[stmt.Key]bool{stmt.KeyOf(clienttest.OwnerKey): true, stmt.KeyOf(clienttest.Key(7)): false} {
		ctx, heard := clienttest.Listen(t)
		_, err := PlanRemoval(ctx, c, api.Member{Key: key})
		must(t, err)
		if got := strings.Join(heard.Texts(progress.TypeWarning), "\n"); strings.Contains(got, "is you") != isCaller {
			t.Errorf("the member is the caller: %v; the warnings are %q", isCaller, got)
		}
	}
}

// The command that form prints to readmit an owner has the owner's limits as flags.
func TestQuotaArgs(t *testing.T) {
	for want, q := range map[string]api.Quota{
		"": {},
		"--max-instances 3 --max-replicas 10 --max-cpus 4": {Instances: 3, Replicas: 10, CPUs: 4},
		"--max-memory 8G --max-disk 1536M":                 {Memory: 8 << 30, Disk: 1536 << 20},
	} {
		if got := strings.Join(QuotaArgs(q), " "); got != want {
			t.Errorf("%+v: %q, want %q", q, got, want)
		}
	}
}
