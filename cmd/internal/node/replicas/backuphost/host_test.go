package backuphost

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost"
)

func TestABackupWaitsOnlyForTheFirstStartOfARestoredVM(t *testing.T) {
	for name, tt := range map[string]struct {
		vm    vmhost.Status
		waits bool
	}{
		"starting":          {vmhost.Status{Restored: "r1", Phase: vmhost.Launching, Launches: 1}, true},
		"its agent answers": {vmhost.Status{Restored: "r1", Phase: vmhost.Launching, Launches: 1, AgentAt: time.Now()}, false},
		"crashing":          {vmhost.Status{Restored: "r1", Phase: vmhost.Launching, Launches: 2}, false},
		"stopped":           {vmhost.Status{Restored: "r1", Phase: vmhost.Stopped}, false},
		"not restored":      {vmhost.Status{Phase: vmhost.Launching, Launches: 1}, false},
	} {
		tt.vm.HasVolumes = true
		if why := whyBackupWaits(appspec.Spec{Policy: appspec.Policy{Replicas: 1}}, crdt.Claim{}, tt.vm, false, false); (why != "") != tt.waits {
			t.Errorf("%s: the reason to wait is %q", name, why)
		}
	}
}
