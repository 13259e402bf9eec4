package backuphost

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm"
)

func TestABackupWaitsOnlyForTheFirstStartOfARestoredVM(t *testing.T) {
	for name, tt := range map[string]struct {
		vm    fogvm.Status
		waits bool
	}{
		"starting":          {fogvm.Status{Restored: "r1", Phase: fogvm.Launching, Launches: 1}, true},
		"its agent answers": {fogvm.Status{Restored: "r1", Phase: fogvm.Launching, Launches: 1, AgentAt: time.Now()}, false},
		"crashing":          {fogvm.Status{Restored: "r1", Phase: fogvm.Launching, Launches: 2}, false},
		"stopped":           {fogvm.Status{Restored: "r1", Phase: fogvm.Stopped}, false},
		"not restored":      {fogvm.Status{Phase: fogvm.Launching, Launches: 1}, false},
	} {
		tt.vm.HasVolumes = true
		if why := whyBackupWaits(crdt.Spec{Replicas: 1}, crdt.Claim{}, tt.vm, false, false); (why != "") != tt.waits {
			t.Errorf("%s: the reason to wait is %q", name, why)
		}
	}
}
