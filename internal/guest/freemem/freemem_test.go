package freemem

import "testing"

func TestOnlyBlocksThatAreTooSmallToReportCount(t *testing.T) {
	const buddyinfo = `Node 0, zone      DMA      1      0      0      0      0      0      0      0      1      1      3
Node 0, zone    DMA32      5      3      2      0      0      0      0      0      0     40     70
`
	if got, want := countSmallPages(buddyinfo), 1+256+5+6+8; got != want {
		t.Errorf("%d pages, want %d", got, want)
	}
}
