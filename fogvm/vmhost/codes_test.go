package vmhost

import (
	"encoding/json"
	"log/slog"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// The text of an end must imply its code, because an older formd passes on only the text.
func TestEndsOfAVMHaveCodes(t *testing.T) {
	for _, c := range []struct {
		shutdown, console string
		want              codes.Code
	}{
		{"guest-reset", "Kernel panic - not syncing\n", codes.KernelPanic},
		{"guest-shutdown", "", codes.PoweredOff},
		{"guest-shutdown", "level=ERROR no root\n", codes.PoweredOff},
		{"guest-reset", "x\n", codes.PoweredOff},
		{"", "", codes.QEMUEnded},
	} {
		err := exitReason(&qemuProcess{shutdown: c.shutdown}, nil, c.console)
		if implied := codes.FromText(err.Error()).Code; codes.Of(err) != c.want || implied != c.want {
			t.Errorf("%q has the code %q and implies %q, want %q", err, codes.Of(err), implied, c.want)
		}
	}
}

func TestCodeOfTheGuestReachesTheManagersStatus(t *testing.T) {
	s, w := &shim{keeper: testKeeper(t, t.TempDir()).answer, log: slog.New(slog.DiscardHandler)}, &worker{}
	crash := codes.Why{Code: codes.Killed, ExitCode: 139}
	s.applyGuestStatus(guestwire.Status{Phase: guestwire.PhaseUnhealthy, Reason: "reworded", Why: crash})
	line, err := json.Marshal(s.currentStatus())
	must(t, err)
	for _, line := range []string{string(line), `{"phase": "unhealthy", "reason": "entrypoint was killed by signal 11"}`} {
		w.status = Status{}
		must(t, json.Unmarshal([]byte(line), &w.status))
		if w.currentStatus().Why != crash {
			t.Errorf("%s has the code %v", line, w.currentStatus().Why)
		}
	}
}
