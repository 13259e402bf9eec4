package vmhost

import (
	"encoding/json"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

func TestTheShimsCodeReachesTheManagersStatus(t *testing.T) {
	w, crash := &worker{}, codes.Why{Code: codes.Killed, ExitCode: 139}
	line, err := json.Marshal(vmspec.Status{Phase: vmspec.Unhealthy, Reason: "reworded", Why: crash})
	must(t, err)
	for _, line := range []string{string(line), `{"phase": "unhealthy", "reason": "entrypoint was killed by signal 11"}`} {
		w.status = vmspec.Status{}
		must(t, json.Unmarshal([]byte(line), &w.status))
		if w.currentStatus().Why != crash {
			t.Errorf("%s has the code %v", line, w.currentStatus().Why)
		}
	}
}
