package diagnose

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// MemoryWatch follows the kernel's kills for lack of memory.
type MemoryWatch struct {
	Total      uint64                 // MEM, in bytes
	countKills func() (uint64, error) // returns the number of kills so far
	onKill     func(text string)      // called for each kill

	mu       sync.Mutex
	seen     uint64 // kills read from the log
	last     string
	at       time.Time
	nextKill chan struct{} // closed at the next kill
}

// NewMemoryWatch returns a watch for a VM with total bytes. In a guest, kills is CountOOMKills.
func NewMemoryWatch(total uint64, kills func() (uint64, error), onKill func(string)) *MemoryWatch {
	return &MemoryWatch{Total: total, countKills: kills, onKill: onKill, nextKill: make(chan struct{})}
}

// Run reads the kernel log until it ends. Each read must return one record, as /dev/kmsg does.
func (m *MemoryWatch) Run(ctx context.Context, log io.ReadCloser) {
	stop := context.AfterFunc(ctx, func() { log.Close() })
	defer stop()
	record := make([]byte, 8<<10)
	for {
		n, err := log.Read(record)
		if errors.Is(err, unix.EPIPE) {
			continue // older records were overwritten
		}
		if err != nil {
			return
		}
		text, ok := DescribeOOMKill(string(record[:n]), m.Total)
		if !ok {
			continue
		}
		m.mu.Lock()
		m.seen++
		m.last, m.at = text, time.Now()
		close(m.nextKill)
		m.nextKill = make(chan struct{})
		m.mu.Unlock()
		m.onKill(text)
	}
}

// AwaitKillSince describes the latest kill since t, or returns "". The kernel counts a kill before
// it logs it, so AwaitKillSince waits for the log record of a counted kill.
func (m *MemoryWatch) AwaitKillSince(t time.Time) string {
	limit := time.After(2 * time.Second)
	for {
		n, err := m.countKills()
		m.mu.Lock()
		seen, last, at, fresh := m.seen, m.last, m.at, m.nextKill
		m.mu.Unlock()
		if err != nil || n <= seen {
			if at.Before(t) {
				return ""
			}
			return last
		}
		select {
		case <-fresh:
		case <-limit:
			return "out of memory; raise MEM"
		}
	}
}

// LastKillSince is like AwaitKillSince, but does not wait.
func (m *MemoryWatch) LastKillSince(since time.Time) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at.Before(since) {
		return ""
	}
	return m.last
}

// DescribeOOMKill turns the kernel's log line about an out-of-memory kill into a reason.
func DescribeOOMKill(line string, total uint64) (text string, ok bool) {
	_, rest, ok := strings.Cut(line, "ut of memory: Killed process ")
	if !ok {
		return "", false
	}
	name, sizes, ok := strings.Cut(rest, ") total-vm:")
	_, name, named := strings.Cut(name, " (")
	if !ok || !named {
		return "", false
	}
	var held uint64
	for field := range strings.SplitSeq(sizes, ",") {
		key, value, _ := strings.Cut(strings.TrimSpace(field), ":")
		if n, err := strconv.ParseUint(strings.TrimSuffix(value, "kB"), 10, 64); err == nil && strings.HasSuffix(key, "-rss") {
			held += n << 10
		}
	}
	if strings.Contains(line, "Memory cgroup") {
		return fmt.Sprintf("out of memory: %s used %d MiB, the limit of its cgroup", name, held>>20), true
	}
	return fmt.Sprintf("out of memory: %s used %d MiB of %d MiB; raise MEM", name, held>>20, total>>20), true
}

// CountOOMKills returns how many processes the kernel has killed for lack of memory since the boot.
func CountOOMKills() (uint64, error) {
	data, err := os.ReadFile("/proc/vmstat")
	if err != nil {
		return 0, err
	}
	_, rest, ok := bytes.Cut(data, []byte("\noom_kill "))
	if !ok {
		return 0, errors.New("/proc/vmstat has no oom_kill")
	}
	n, _, _ := bytes.Cut(rest, []byte("\n"))
	return strconv.ParseUint(string(n), 10, 64)
}

// InstalledMemory returns the VM's memory in bytes from its memory map, rounded up to whole MiB.
// The kernel's own total omits the memory that the kernel uses.
func InstalledMemory(iomem io.Reader) uint64 {
	var sum uint64
	lines := bufio.NewScanner(iomem)
	for lines.Scan() {
		area, ok := strings.CutSuffix(lines.Text(), " : System RAM")
		from, to, _ := strings.Cut(area, "-")
		a, err1 := strconv.ParseUint(from, 16, 64)
		b, err2 := strconv.ParseUint(to, 16, 64)
		if ok && errors.Join(err1, err2) == nil && b > a {
			sum += b - a + 1
		}
	}
	const mib = 1 << 20
	return (sum + mib - 1) / mib * mib
}
