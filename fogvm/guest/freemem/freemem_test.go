package freemem

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyBlocksThatAreTooSmallToReportCount(t *testing.T) {
	const buddyinfo = `Node 0, zone      DMA      1      0      0      0      0      0      0      0      1      1      3
Node 0, zone    DMA32      5      3      2      0      0      0      0      0      0     40     70
`
	if got, want := countSmallPages(buddyinfo), 1+256+5+6+8; got != want {
		t.Errorf("%d pages, want %d", got, want)
	}
}

func TestCacheIsDroppedOnlyBeyondALimitThatTheHostRepeats(t *testing.T) {
	using := func(mib, cached int) use {
		return parseUse(fmt.Sprintf("MemTotal: 1048576 kB\nMemFree:  %d kB\nCached:  %d kB\nMapped: 51200 kB\nShmem: 0 kB\n", (1024-mib)<<10, cached<<10))
	}
	synctest.Test(t, func(t *testing.T) {
		var l cacheLimit
		l.set(using(300, 100), 100<<20)
		if l.isExceeded(using(390, 190)) || !l.isExceeded(using(410, 210)) || l.isExceeded(using(900, 60)) {
			t.Errorf("%+v: only unmapped cache beyond 400 MiB should be dropped", l)
		}
		time.Sleep(limitLife)
		if l.isExceeded(using(900, 700)) || l.nextCheck(using(900, 700)) != interval {
			t.Error("the limit stays")
		}
	})
}
