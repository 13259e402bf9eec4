package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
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
	pid := d.cmd.Process.Pid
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

// formd is a daemon that a measurement has started.
type formd struct {
	cmd     *exec.Cmd
	program string
	socket  string
	client  *api.Client // disturbs a measurement less than a run of form
	peer    string      // its peer ID
	log     *os.File
}

// startFormd runs formd with the data folder dir, and waits for its ready line.
func startFormd(ctx context.Context, e *env, dir string, args ...string) (*formd, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	log, err := os.Create(dir + ".log")
	if err != nil {
		return nil, err
	}
	d := &formd{program: filepath.Join(e.Bin, "formd"), socket: dir + ".sock", log: log}
	d.client = api.NewSocketClient(d.socket, nil)
	ip := "/ip4/" + cmp.Or(e.Address, "127.0.0.1")
	d.cmd = e.command(ctx, d.program, append([]string{
		"run", "--data", dir, "--api", "unix://" + d.socket,
		"--listen", ip + "/tcp/0", "--listen", ip + "/udp/0/quic-v1",
		"--web", "off", "--metrics", "off", "--no-mdns", "--no-portmap", "--mesh", "off",
	}, args...)...)
	d.cmd.Cancel = func() error { return d.cmd.Process.Signal(syscall.SIGTERM) }
	d.cmd.WaitDelay = 10 * time.Second
	d.cmd.Stderr, d.cmd.Env = log, append(os.Environ(), e.Environ...)
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	if err := d.cmd.Start(); err != nil {
		return nil, errors.Join(err, log.Close())
	}
	ready := make(chan error, 1)
	go func() {
		line, err := bufio.NewReader(out).ReadString('\n')
		rest, isReady := strings.CutPrefix(line, "ready peer=")
		if err == nil && !isReady {
			err = fmt.Errorf("formd's first line is %q", line)
		}
		d.peer, _, _ = strings.Cut(rest, " ")
		ready <- err
		_, _ = io.Copy(io.Discard, out)
	}()
	select {
	case err = <-ready:
	case <-time.After(time.Minute):
		err = errors.New("formd was not ready within a minute")
	}
	if err != nil {
		tail, _ := os.ReadFile(dir + ".log")
		return nil, errors.Join(fmt.Errorf("%w; its log:\n%s", err, tail), d.terminate())
	}
	return d, nil
}

// terminate sends SIGTERM and waits. It ignores formd's exit status.
func (d *formd) terminate() error {
	err := d.cmd.Process.Signal(syscall.SIGTERM)
	if waitErr := d.cmd.Wait(); waitErr != nil && d.cmd.ProcessState == nil {
		err = errors.Join(err, waitErr)
	}
	return errors.Join(err, d.log.Close())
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
