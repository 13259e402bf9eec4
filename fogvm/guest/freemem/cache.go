package freemem

import (
	"cmp"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

const (
	// keptCache is the page cache that is not worth dropping.
	keptCache = 32 << 20
	// limitLife is how long a limit lasts that the host does not repeat.
	limitLife = 20 * time.Second
	// fastestReads, in bytes per millisecond, sets how soon the guest measures again.
	fastestReads = 512 << 10
)

// use is in bytes. cache omits what programs have mapped, which the kernel does not drop.
type use struct{ all, cache, dirty int64 }

func readUse(proc procfs.FS) (use, error) {
	m, err := proc.Meminfo()
	bytes := func(kib *uint64) int64 { return int64(*cmp.Or(kib, new(uint64))) << 10 } // nil: the kernel lacks the line
	mappedFiles := max(bytes(m.Mapped)-bytes(m.Shmem), 0)                              // at least
	return use{
		all:   bytes(m.MemTotal) - bytes(m.MemFree),
		cache: bytes(m.Cached) - bytes(m.Shmem) - mappedFiles,
		dirty: bytes(m.Dirty) + bytes(m.Writeback),
	}, err
}

// cacheLimit is the use above which the guest drops its page cache. The zero value is none.
type cacheLimit struct {
	bytes int64
	ends  time.Time
}

func (l *cacheLimit) set(now use, headroom int64) {
	l.bytes, l.ends = now.all+headroom, time.Now().Add(limitLife)
}

func (l *cacheLimit) isExceeded(now use) bool {
	return time.Now().Before(l.ends) && now.all > l.bytes && now.cache > keptCache
}

func (l *cacheLimit) nextCheck(now use) time.Duration {
	if !time.Now().Before(l.ends) {
		return interval
	}
	return max(time.Duration((l.bytes-now.all)/fastestReads), 200) * time.Millisecond
}

func dropCache(now use) error {
	if now.dirty > keptCache/2 {
		syscall.Sync()
	}
	const file, quietly, pageCache = "/proc/sys/vm/drop_caches", "4", "1"
	return errors.Join(os.WriteFile(file, []byte(quietly), 0), os.WriteFile(file, []byte(pageCache), 0))
}
