package backuphost

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func TestABackupWaitsOnlyForTheFirstStartOfARestoredVM(t *testing.T) {
	for name, tt := range map[string]struct {
		vm    vmspec.Status
		waits bool
	}{
		"starting":          {vmspec.Status{Restored: "r1", Phase: vmspec.Launching, Launches: 1}, true},
		"its agent answers": {vmspec.Status{Restored: "r1", Phase: vmspec.Launching, Launches: 1, AgentAt: time.Now()}, false},
		"crashing":          {vmspec.Status{Restored: "r1", Phase: vmspec.Launching, Launches: 2}, false},
		"stopped":           {vmspec.Status{Restored: "r1", Phase: vmspec.Stopped}, false},
		"not restored":      {vmspec.Status{Phase: vmspec.Launching, Launches: 1}, false},
	} {
		tt.vm.HasVolumes = true
		if why := whyBackupWaits(appspec.Spec{Replicas: 1}, crdt.Claim{}, tt.vm, false, false); (why != "") != tt.waits {
			t.Errorf("%s: the reason to wait is %q", name, why)
		}
	}
}
