package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	idleSettle = 10 * time.Second // after the ready line, for the first DHT walks to end
	idleWindow = 30 * time.Second
)

func measureIdle(ctx context.Context, e *env) (map[string]float64, error) {
	e.logf("watching an idle formd for %s", idleSettle+idleWindow)
	d, err := startFormd(ctx, e, filepath.Join(e.Dir, "node"))
	if err != nil {
		return nil, err
	}
	e.atEnd(d.terminate)
	pid := d.Process.Pid
	if err := sleepContext(ctx, idleSettle); err != nil {
		return nil, err
	}
	before, err := cpuTime(pid)
	if err != nil {
		return nil, err
	}
	start := time.Now()
	if err := sleepContext(ctx, idleWindow); err != nil {
		return nil, err
	}
	after, err := cpuTime(pid)
	if err != nil {
		return nil, err
	}
	rss, err := statusMiB(pid, "VmRSS")
	if err != nil {
		return nil, err
	}
	return map[string]float64{
		"idle-formd-rss": rss,
		"idle-formd-cpu": 100 * (after - before).Seconds() / time.Since(start).Seconds(),
	}, nil
}

func sleepContext(ctx context.Context, d time.Duration) error {
	if !wakeup.Sleep(ctx, d) {
		return ctx.Err()
	}
	return nil
}

// cpuTime returns a process's user and system time so far.
func cpuTime(pid int) (time.Duration, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	stat, err := p.Stat()
	return time.Duration(stat.CPUTime() * float64(time.Second)), err
}

// statusMiB returns a memory field of /proc/PID/status, such as VmRSS, in MiB.
func statusMiB(pid int, field string) (float64, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(data)) {
		if value, ok := strings.CutPrefix(line, field+":"); ok {
			kib, err := strconv.ParseFloat(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(value), "kB")), 64)
			return kib / 1024, err
		}
	}
	return 0, fmt.Errorf("process %d has no %s", pid, field)
}
