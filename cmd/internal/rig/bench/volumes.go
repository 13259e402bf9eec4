package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	storerun "github.com/formthefog/formation/store/run"
)

// commitScript commits rows to SQLite, and prints how many microseconds each commit took.
const commitScript = `
import os, sqlite3, time
db = sqlite3.connect("/data/db", isolation_level=None)
db.executescript("pragma journal_mode=wal; pragma synchronous=full; create table rows (body)")
while True:
    start = time.monotonic_ns()
    db.execute("insert into rows values (?)", (os.urandom(200),))
    print((time.monotonic_ns() - start) // 1000, flush=True)
`

// commitLog records the commit times that commitScript prints.
type commitLog struct {
	mu   sync.Mutex
	took []commit
	err  error
}

type commit struct {
	end  time.Time
	took time.Duration
}

func (c *commitLog) readLines(r io.Reader) {
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		us, err := strconv.Atoi(lines.Text())
		c.mu.Lock()
		c.took, c.err = append(c.took, commit{time.Now(), time.Duration(us) * time.Microsecond}), errors.Join(c.err, err)
		c.mu.Unlock()
	}
}

// durationsBetween returns the sorted durations of the commits that overlap an interval.
func (c *commitLog) durationsBetween(from, to time.Time) (out []time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range c.took {
		if x.end.After(from) && x.end.Add(-x.took).Before(to) {
			out = append(out, x.took)
		}
	}
	slices.Sort(out)
	return out
}

func inGuest(ctx context.Context, m *vmhost.Manager, id string, out io.Writer, argv ...string) error {
	conn, err := m.OpenExec(ctx, id, guestwire.ExecRequest{Argv: argv})
	if err != nil {
		return err
	}
	code, err := guestwire.RunExec(ctx, conn, guestwire.ExecIO{Stdout: out, Stderr: os.Stderr})
	if err == nil && code != 0 {
		err = fmt.Errorf("%v: exit code %d", argv, code)
	}
	return err
}

const (
	checkpoints        = 10 // number of timed checkpoints
	loadWarmUp         = 15 * time.Second
	checkpointInterval = 2 * time.Second
)

// benchCheckpoint takes checkpoints of a volume with 100 MiB of data while SQLite commits
// continuously, and then restores one.
func benchCheckpoint(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	vm.VolumeBytes, vm.Guest.Volumes = 1<<30, []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}
	out := map[string]float64{}
	err = withManager(ctx, e, filepath.Join(e.Dir, "vms"), func(ctx context.Context, m *vmhost.Manager) error {
		up := func(s vmspec.Status) bool { return s.Ready }
		if _, err := syncVM(ctx, m, vm, up); err != nil {
			return err
		}
		sh := func(command string) error { return inGuest(ctx, m, vm.ID, io.Discard, "sh", "-c", command) }
		if err := sh("head -c 100M /dev/urandom >/data/rows && sync"); err != nil {
			return err
		}
		take := func(name string) (time.Duration, error) {
			start := time.Now()
			err := m.TakeCheckpoint(ctx, vm.ID, name, "")
			return time.Since(start), err
		}
		if _, err := take("whole"); err != nil {
			return err
		}
		if err := checkpointsUnderLoad(ctx, e, m, vm.ID, take, out); err != nil {
			return err
		}
		if _, err := take("after-the-load"); err != nil { // keeps the last commits out of the next checkpoint
			return err
		}
		if err := sh("head -c 1M /dev/urandom | dd of=/data/rows bs=1M seek=50 conv=notrunc,fsync status=none"); err != nil {
			return err
		}
		if _, err := take("mebibyte"); err != nil {
			return err
		}
		list, err := m.Checkpoints(vm.ID)
		if err != nil {
			return err
		}
		out["checkpoint-size"] = float64(list[len(list)-1].Used) / (1 << 20)
		out["checkpoint-restore"], err = restoreCost(ctx, e, m, vm, "whole")
		return err
	})
	return out, err
}

// restoreCost returns the median seconds that restoring a checkpoint adds to a restart, up to the
// first answer. It alternates between both kinds of restart.
func restoreCost(ctx context.Context, e *env, m *vmhost.Manager, vm vmspec.VM, checkpoint string) (float64, error) {
	var added []float64
	for range 5 {
		vm.Restart++
		_, plain, err := timeFirstAnswer(ctx, m, vm)
		if err == nil {
			err = m.RequestRestore(vm.ID, checkpoint)
		}
		if err != nil {
			return 0, err
		}
		vm.Restart++
		_, restored, err := timeFirstAnswer(ctx, m, vm)
		if err != nil {
			return 0, err
		}
		added = append(added, (restored - plain).Seconds())
	}
	e.logf("checkpoint: the return to one adds %.1f s to a restart", added)
	return max(0, median(added)), nil
}

// checkpointsUnderLoad compares commits during checkpoints with the others.
func checkpointsUnderLoad(ctx context.Context, e *env, m *vmhost.Manager, id string, take func(string) (time.Duration, error), out map[string]float64) error {
	loadCtx, stop := context.WithCancel(ctx)
	defer stop()
	var all commitLog
	r, w := io.Pipe()
	go all.readLines(r)
	ended := make(chan error, 1)
	go func() {
		err := inGuest(loadCtx, m, id, w, "python3", "-c", commitScript)
		ended <- errors.Join(err, w.Close())
	}()
	pause := func(d time.Duration) error {
		select {
		case err := <-ended:
			return fmt.Errorf("the program that commits has ended: %w", err)
		case <-time.After(d):
			return nil
		}
	}
	if err := pause(loadWarmUp); err != nil {
		return err
	}
	begin := time.Now()
	usual := all.durationsBetween(time.Time{}, begin)
	if len(usual) < 100 {
		return fmt.Errorf("only %d commits in %s", len(usual), loadWarmUp)
	}
	var times, slowest []time.Duration
	for i := range checkpoints {
		start := time.Now()
		took, err := take(fmt.Sprint("busy-", i))
		if err != nil {
			return err
		}
		if err := pause(checkpointInterval); err != nil {
			return err
		}
		times = append(times, took)
		if meanwhile := all.durationsBetween(start, start.Add(took)); len(meanwhile) > 0 {
			slowest = append(slowest, meanwhile[len(meanwhile)-1])
		}
	}
	stop()
	<-ended // it was cancelled
	slices.Sort(times)
	slices.Sort(slowest)
	if len(slowest) == 0 {
		return errors.New("no commit fell into a checkpoint")
	}
	hundredth := usual[len(usual)*99/100]
	e.logf("checkpoint: %d usual commits, median %s, slowest hundredth %s; the slowest of each checkpoint %v", len(usual), usual[len(usual)/2], hundredth, slowest)
	out["checkpoint-time"] = times[len(times)/2].Seconds()
	out["checkpoint-commit-ratio"] = slowest[len(slowest)/2].Seconds() / hundredth.Seconds()
	return nil
}
