package offer

import "testing"

func TestVisitorsGrowWithTheMachine(t *testing.T) {
	for _, c := range []struct {
		gib, files uint64
		want       int
	}{{1, 524288, 6144}, {8, 524288, 16384}, {256, 524288, 49152}, {8, 3000, 1000}} {
		if got := visitorsFor(c.gib<<30, c.files); got != c.want {
			t.Errorf("%d GiB and %d files: %d visitors, want %d", c.gib, c.files, got, c.want)
		}
	}
}
