package proc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/sim/des"
)

// The VMs' output is checked every watchEvery. tickPause exceeds the interval between two ticks of
// a running VM, even on a busy host.
const (
	watchEvery = 50 * time.Millisecond
	tickPause  = 5 * time.Second
)

// tickWatcher detects running VMs by the growth of their log files.
type tickWatcher struct {
	Ticks
	end   chan struct{}
	ended chan struct{}
}

func watchTicks(nodes []*node) *tickWatcher {
	w := &tickWatcher{Pause: tickPause, end: make(chan struct{}), ended: make(chan struct{})}
	go func() {
		defer close(w.ended)
		tick := time.NewTicker(watchEvery)
		defer tick.Stop()
		size, looked := map[string]int64{}, time.Now()
		for {
			for _, n := range nodes {
				for path, is := range n.vmLogSizes() { // any order: entries are independent
					if was, known := size[path]; is != was && (known || is > 0) {
						instance, slot := replicaOf(path)
						w.Ticked(n.i, instance, slot, looked, time.Now())
					}
					size[path] = is
				}
			}
			looked = time.Now()
			select {
			case <-w.end:
				return
			case <-tick.C:
			}
		}
	}()
	return w
}

func (w *tickWatcher) stop() {
	close(w.end)
	<-w.ended
}

func (n *node) vmLogSizes() map[string]int64 {
	out := map[string]int64{}
	paths, err := filepath.Glob(filepath.Join(n.h.diskDir(n.i), "data", "vms", "*", "app.log"))
	if err != nil {
		return out // the pattern is valid
	}
	for _, p := range paths {
		if info, err := os.Stat(p); err == nil { // the file may be gone by now
			out[p] = info.Size()
		}
	}
	return out
}

// replicaOf returns the replica of a log file, whose folder is named INSTANCE-SLOT.
func replicaOf(path string) (instance string, slot int) {
	dir := filepath.Base(filepath.Dir(path))
	at := max(0, strings.LastIndexByte(dir, '-'))
	slot, _ = strconv.Atoi(strings.TrimPrefix(dir[at:], "-")) // 0 if the name has no slot
	return dir[:at], slot
}

func (n *node) vmProcesses() ([]int, error) {
	pids, err := n.h.nodeProcesses(n.i)
	return slices.DeleteFunc(pids, func(pid int) bool {
		name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		return err != nil || !strings.HasPrefix(string(name), "qemu-system")
	}), err
}

// powerOff kills all processes of a node at once. Unlike in a real power cut, unsynced writes
// survive.
func (n *node) powerOff() error {
	n.killed, n.poweredOffAt = true, time.Now()
	if err := n.h.killThose(func() ([]int, error) { return n.h.nodeProcesses(n.i) }); err != nil {
		return fmt.Errorf("n%d: %w", n.i, err)
	}
	if n.cmd != nil {
		<-n.done
	}
	return nil
}

func (n *node) setFrozen(on bool) error {
	if err := n.setStopped(on); err != nil {
		return err
	}
	n.asleep = on && n.stopped
	s := syscall.SIGCONT
	if on {
		s = syscall.SIGSTOP
	}
	pids, err := n.h.nodeProcesses(n.i)
	for _, pid := range pids {
		if kerr := syscall.Kill(pid, s); kerr != nil && !errors.Is(kerr, syscall.ESRCH) {
			err = errors.Join(err, fmt.Errorf("signal process %d of n%d: %w", pid, n.i, kerr))
		}
	}
	return err
}

// wakeLimit is how long a VM may run after its host wakes past the end of a lease, before its shim
// notices the time.
const wakeLimit = 2 * time.Second

func (r *run) wakeNode(n *node) error {
	slept := n.stopped
	if err := n.setFrozen(false); err != nil || !slept || r.ticks == nil {
		return err
	}
	woke := time.Now()
	r.doAfter(wakeLimit+time.Second, func(context.Context) error {
		r.ticks.Forgive(n.i, woke, woke.Add(wakeLimit))
		return nil
	})
	return nil
}

// checkLeases checks, from the VMs' output, that no leased instance ever ran twice.
func (r *run) checkLeases() {
	for _, o := range r.owners {
		for name, id := range o.named { // any order: entries are independent
			if !r.leased[id] {
				continue
			}
			if len(r.ticks.Spans(id)) == 0 {
				r.reportBroken(Settles, "%s (%.8s) was never seen to run, so it cannot be checked for running twice", name, id)
			}
			for _, what := range r.ticks.Twice(id) {
				r.reportBroken(des.LeasedOnce, "%s (%.8s): %s", name, id, what)
			}
		}
	}
}
