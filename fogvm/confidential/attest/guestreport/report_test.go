package guestreport

import (
	"fmt"
	"testing"

	"github.com/google/go-configfs-tsm/configfs/faketsm"
)

func TestOnlySNPAtTheHighestLevelGivesAReport(t *testing.T) {
	data := [64]byte{1, 63: 2}
	for _, c := range []struct {
		provider string
		floor    uint
		ok       bool
	}{{"sev_guest", 0, true}, {"sev_guest", 1, false}, {"tdx_guest", 0, false}} {
		kernel := faketsm.Report611(c.floor)
		read := kernel.ReadAttr
		kernel.ReadAttr = func(e *faketsm.ReportEntry, name string) ([]byte, error) {
			if name == "provider" {
				return []byte(c.provider + "\n"), nil
			}
			return read(e, name)
		}
		got, err := request(kernel, data)
		if (err == nil) != c.ok || c.ok && string(got) != fmt.Sprintf("privlevel: 0\ninblob: %x", data) || len(kernel.Entries) != 0 {
			t.Errorf("%+v: got %q, %v; %d entries are left", c, got, err, len(kernel.Entries))
		}
	}
}
