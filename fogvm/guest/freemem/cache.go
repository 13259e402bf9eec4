package freemem

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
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

func parseUse(meminfo string) use {
	m := map[string]int64{}
	for line := range strings.Lines(meminfo) {
		name, rest, _ := strings.Cut(line, ":")
		if kib, err := strconv.ParseInt(strings.Trim(rest, " kB\n"), 10, 64); err == nil {
			m[name] = kib << 10
		}
	}
	mappedFiles := max(m["Mapped"]-m["Shmem"], 0) // at least
	return use{all: m["MemTotal"] - m["MemFree"], cache: m["Cached"] - m["Shmem"] - mappedFiles, dirty: m["Dirty"] + m["Writeback"]}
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
