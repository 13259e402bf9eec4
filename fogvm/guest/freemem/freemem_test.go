package freemem

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/procfs"
)

// procWith returns a /proc with one file.
func procWith(t *testing.T, name, text string) procfs.FS {
	dir := t.TempDir()
	proc, err := procfs.NewFS(dir)
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
	return proc
}

func TestOnlyBlocksThatAreTooSmallToReportCount(t *testing.T) {
	const buddyinfo = `Node 0, zone      DMA      1      0      0      0      0      0      0      0      1      1      3
Node 0, zone    DMA32      5      3      2      0      0      0      0      0      0     40     70
`
	got, err := readSmallPieces(procWith(t, "buddyinfo", buddyinfo))
	if want := (1 + 256 + 5 + 6 + 8) * os.Getpagesize(); err != nil || got != want {
		t.Errorf("%d bytes (%v), want %d", got, err, want)
	}
}

func TestCacheIsDroppedOnlyBeyondALimitThatTheHostRepeats(t *testing.T) {
	using := func(mib, cached int) use {
		text := fmt.Sprintf("MemTotal: 1048576 kB\nMemFree:  %d kB\nCached:  %d kB\nMapped: 51200 kB\nShmem: 0 kB\n", (1024-mib)<<10, cached<<10)
		now, err := readUse(procWith(t, "meminfo", text))
		if err != nil {
			t.Error(err)
		}
		return now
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
