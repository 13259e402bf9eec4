package fogvm

import (
	"encoding/json"
	"log/slog"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/guestwire"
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

func TestErrorsOfShimsHaveCodes(t *testing.T) {
	var sent shimReply
	sent.setError(errQMPGone)
	sent.Error = "reworded"
	reworded, err := json.Marshal(sent)
	must(t, err)
	for line, want := range map[string]codes.Code{
		`{}`: "", string(reworded): codes.VMEnded,
		`{"error": "` + errQMPGone.Error() + `"}`:                                      codes.VMEnded, // older shims
		`{"error": "guest port 80: ` + (&tcpip.ErrConnectionRefused{}).String() + `"}`: codes.PortClosed,
	} {
		var reply shimReply
		if must(t, json.Unmarshal([]byte(line), &reply)); codes.Of(reply.err()) != want {
			t.Errorf("%s has the code %q, want %q", line, codes.Of(reply.err()), want)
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
		if must(t, json.Unmarshal([]byte(line), &w.status)); w.currentStatus().Why != crash {
			t.Errorf("%s has the code %v", line, w.currentStatus().Why)
		}
	}
}
