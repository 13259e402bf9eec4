package copies

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

func TestBacklogOfAllStandbysIsReportedWithItsRate(t *testing.T) {
	for name, c := range map[string]struct {
		second  disklog.Link
		reports int
	}{
		"both are behind":       {disklog.Link{Streaming: true, BehindBytes: 16 << 20}, 3},
		"the second catches up": {disklog.Link{}, 3},
		"the second keeps up":   {disklog.Link{Streaming: true}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var b backlog
			var told string
			for second := range uint64(61) {
				told += b.look([]disklog.Link{{Streaming: true, BehindBytes: 16 << 20, SentBytes: second * 2_500_000}, c.second})
				time.Sleep(time.Second)
			}
			if strings.Count(told, " 20 Mbit/s") != c.reports || strings.Count(told, "uplink") != c.reports {
				t.Errorf("%s: %q, want %d reports", name, told, c.reports)
			}
		})
	}
}
