package rollback

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
)

func TestADiskRestoreEmptiesNoOtherReplicaThatHasData(t *testing.T) {
	h := shiptest.NewHolder(t)
	i := h.Now()
	i.Spec.Labels = nil // without copies
	i.Replicas = append(i.Replicas, api.Replica{Slot: 1, Node: h.A.Key, Written: codes.WrittenData})
	h.WantError(CheckDiskRestore(h.Ctx, h.Client, DiskRestoreRequest{Instance: i, Disk: "first"}), "db/1 has data, and would start empty")
	i.Replicas[1].Written = codes.WrittenNothing
	h.WantError(CheckDiskRestore(h.Ctx, h.Client, DiskRestoreRequest{Instance: i, Disk: "first"}), "")
}
