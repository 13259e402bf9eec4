package copies_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// The trial runs real Services and logs on two to four simulated machines, in virtual time. A guest
// writes, flushes and reads, while faults happen. Then all faults end. A seed fixes the swarm and its
// faults, but not the order of goroutines, so a failure prints what has happened.

var (
	firstSeed = flag.Uint64("trial.seed", 0, "the first seed of the trial")
	seedCount = flag.Uint64("trial.seeds", 0, "the number of seeds; 0: as the tier says")
)

const (
	faultyTime  = 40 * time.Second
	healingTime = 3 * time.Minute
)

// trial is one run.
type trial struct {
	seed                uint64
	modes               []rules.Mode // among which the owner chooses
	speed               int64
	pauses              []time.Duration // between two faults, at most
	copies              int
	syncTime, startTime time.Duration
	omitsSync           func(path string) bool // a mutant; nil: none
	nodes               []*trialNode
	net                 trialNetwork
	history             guestHistory
	tasks               sync.WaitGroup
	began               time.Time

	// Only the goroutine of run uses these.
	wishes
	rand                           *rand.Rand
	lost                           map[rules.Member]bool // with a wiped disk
	wipedRecklessly, lostAllCopies bool
	mayNeedOwner                   bool // after a reckless wipe or override

	mu      sync.Mutex
	heardAt [mostNodes][mostNodes]time.Time
	diary   strings.Builder
	failure string
}

func (t *trial) nodeOf(k stmt.Key) *trialNode { return t.nodes[k[0]-1] }

func (t *trial) upTo(d time.Duration) time.Duration { return time.Duration(t.rand.Int64N(int64(d))) }

func (t *trial) note(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintf(&t.diary, "%7.3f %s\n", time.Since(t.began).Seconds(), fmt.Sprintf(format, args...))
}

// fail keeps the first failure.
func (t *trial) fail(format string, args ...any) {
	t.note("FAILURE: "+format, args...)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failure == "" {
		t.failure = fmt.Sprintf(format, args...)
	}
}

func (d *trialDaemon) Write(line []byte) (int, error) {
	if d.isAlive() {
		d.node.note("%v: %s", d.node, bytes.TrimSpace(line))
	}
	return len(line), nil
}

func (t *trial) logger(d *trialDaemon) *slog.Logger {
	return slog.New(slog.NewTextHandler(d, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == "instance" {
			return slog.Attr{}
		}
		if k, ok := a.Value.Any().(stmt.Key); ok && !k.IsZero() {
			return slog.String(a.Key, t.nodeOf(k).String())
		}
		return a
	}}))
}

func describeRule(rule rules.Rule) string {
	names := func(members ...rules.Member) (text string) {
		for _, m := range members {
			text += fmt.Sprintf("%c%02x", 'A'+m.Node[0]-1, uint8(m.ID))
		}
		return text
	}
	text := fmt.Sprint("epoch ", rule.Epoch.Number())
	for _, r := range append([]rules.Record{rule.Chosen}, rule.Pending...) {
		text += fmt.Sprintf(" [%d.%d.%d holder %s, standbys %s, voters %s/%s]", r.Epoch.Era(), r.Epoch.Number(), r.Revision,
			names(r.Holder), names(r.Standbys...), names(r.Voters...), names(r.Former...))
	}
	return text
}

func newTrial(seed uint64) *trial {
	t := &trial{seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), began: time.Now(), lost: map[rules.Member]bool{}}
	for i := range []int{2, 3, 3, 4}[t.rand.IntN(4)] {
		t.nodes = append(t.nodes, &trialNode{trial: t, index: i, key: stmt.Key{byte(i + 1)}, fs: t.newDisk()})
	}
	t.copies, t.ranking = min(len(t.nodes), []int{2, 3, 3}[t.rand.IntN(3)]), t.rand.Perm(len(t.nodes))
	t.modes = [][]rules.Mode{{rules.Sync}, {rules.Sync}, {rules.Sync, rules.Strict}, {rules.Strict}, {rules.Async, rules.Sync}}[t.rand.IntN(5)]
	t.pauses = []time.Duration{300 * time.Millisecond, time.Second, 3 * time.Second, 8 * time.Second}[:3+t.rand.IntN(2)]
	t.speed = int64(t.rand.IntN(2)) << 18
	if t.mode = t.modes[0]; t.mode == rules.Async {
		t.history.lag = disklog.AsyncLag + time.Millisecond
	}
	t.net.delay, t.syncTime, t.startTime = t.upTo(10*time.Millisecond), t.upTo(10*time.Millisecond), t.upTo(time.Second)
	t.note("seed %d: %d nodes, %d copies, %s", seed, len(t.nodes), t.copies, t.mode)
	return t
}

// runUntil keeps the nodes and their plans running. It reports whether done became true in time.
func (t *trial) runUntil(limit time.Duration, done func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(min(planTick, time.Until(end))) {
		for _, n := range t.nodes {
			n.restartIfDue()
		}
		t.plan()
		if done != nil && done() {
			return true
		}
	}
	return false
}

func (t *trial) run() {
	for time.Since(t.began) < faultyTime {
		t.injectFault()
		t.runUntil(t.upTo(t.pauses[t.rand.IntN(len(t.pauses))]), nil)
	}
	for _, n := range t.nodes {
		n.mu.Lock()
		n.trap = nil
		n.mu.Unlock()
	}
	t.note("no more faults")
	t.heal()
	for _, n := range t.nodes {
		n.crash(true, true, 0, nil)
	}
	t.net.change(func() { t.net.off = [mostNodes]bool{} })
	t.tasks.Wait()
	t.net.pumps.Wait()
	if wrong := t.history.check(); wrong != "" {
		t.failure = wrong
	}
}

// heal checks that a guest confirms writes again, and that all copies are equal once it has stopped.
func (t *trial) heal() {
	t.stopped = false
	since, askedAt := time.Now(), time.Now()
	// The owner helps only where the faults have made that necessary, and only a node that asks.
	ownerHelps := func() {
		if t.mayNeedOwner && time.Since(askedAt) > 30*time.Second {
			askedAt = time.Now()
			t.forceWhereAsked(true)
		}
	}
	if !t.runUntil(healingTime, func() bool { ownerHelps(); return t.history.confirmsSince(since) }) {
		if t.lostAllCopies = t.mayNeedOwner && !t.hasWholeCopy(); !t.lostAllCopies {
			t.fail("no guest confirms a write again: %s", t.describeNodes())
		}
		return
	}
	t.stopped = true
	var holder *trialNode
	var record rules.Record
	if !t.runUntil(healingTime, func() bool {
		ownerHelps()
		holder, record = t.settledHolder()
		return holder != nil && t.areEqual(holder, record)
	}) {
		t.fail("the copies do not become equal: %s", t.describeNodes())
		return
	}
	if record.Epoch.Era() < t.history.lastEra() && !t.wipedRecklessly {
		t.fail("the holder that the owner has deposed wins: %s", t.describeNodes())
	}
	// The disks at the end are one more guest's reads.
	boot := t.history.boot(holder.String(), record.Epoch.Era())
	for cell := range disklog.Disks * cellsPerDisk {
		a := t.history.begin(boot, cell, false)
		t.history.end(a, binary.BigEndian.Uint64(holder.readDisk(cell/cellsPerDisk, cellOffset(cell), cellSize)))
		a.confirmed = true
	}
}

func (t *trial) hasWholeCopy() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.statuses())), func(s copies.Status) bool { return s.Whole })
}

func (t *trial) describeNodes() (text string) {
	for n, s := range t.statuses() {
		record := describeRule(rules.Rule{Epoch: s.Record.Epoch, Chosen: s.Record})
		text += fmt.Sprintf("\n\t%v: %s, holds %v, safe %v, whole %v, needs the owner %v, %q", n, record, s.Holds, s.Safe, s.Whole, s.NeedsOwner, s.Waits)
		for _, p := range s.Peers {
			text += fmt.Sprintf("; %v is %s %s", t.nodeOf(p.Node), p.State, p.Problem)
		}
	}
	return text
}

// areEqual reports whether no VM runs, and each standby has the holder's bytes.
func (t *trial) areEqual(holder *trialNode, record rules.Record) bool {
	for _, n := range t.nodes {
		if _, vm := n.processes(); vm != nil {
			return false
		}
	}
	const written = 128 << 10 // the guest writes only to the start of each extent
	for _, m := range record.Standbys {
		for disk := range disklog.Disks {
			for off := int64(0); off < trialDiskSize; off += 4 << 20 {
				if !bytes.Equal(holder.readDisk(disk, off, written), t.nodeOf(m.Node).readDisk(disk, off, written)) {
					return false
				}
			}
		}
	}
	return true
}

// readDisk returns ones for what it cannot read.
func (n *trialNode) readDisk(disk int, off int64, size int) []byte {
	data := bytes.Repeat([]byte{0xff}, size)
	if f, err := n.disk().Open(trialDisks[disk], false); err == nil {
		defer f.Close()
		f.ReadAt(data, off)
	}
	return data
}

func runTrial(t *testing.T, seed uint64, omitsSync func(string) bool) (run *trial) {
	synctest.Test(t, func(*testing.T) {
		run = newTrial(seed)
		run.omitsSync = omitsSync
		run.run()
	})
	return run
}

func TestNoConfirmedWriteIsLostUnderFaults(t *testing.T) {
	testtier.NeedSlow(t)
	seeds := uint64(20)
	if testtier.Many() {
		seeds = 1000
	}
	seeds = cmp.Or(*seedCount, seeds)
	var boots, writes, faults, waiting int
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		run := runTrial(t, seed, nil)
		if run.failure != "" {
			t.Errorf("seed %d: %s\n%s", seed, run.failure, &run.diary)
		}
		boots, faults = boots+len(run.history.boots), faults+strings.Count(run.diary.String(), "FAULT")
		for _, a := range run.history.accesses {
			if a.isWrite && a.confirmed {
				writes++
			}
		}
		if run.lostAllCopies {
			waiting++
		}
	}
	t.Logf("%d runs with %d faults, %d starts of a VM and %d confirmed writes; %d runs wiped the only copy", seeds, faults, boots, writes, waiting)
}

func TestTrialCatchesAMissingSync(t *testing.T) {
	testtier.NeedSlow(t)
	for _, file := range []string{".raw", "journal"} {
		t.Run(file, func(t *testing.T) {
			if file == "journal" {
				testtier.NeedMany(t) // a standby's loss shows only in a takeover without the holder, which takes more runs
			}
			for seed := range uint64(1000) {
				run := runTrial(t, seed, func(path string) bool { return strings.HasSuffix(path, file) })
				if strings.HasPrefix(run.failure, lostWrite) {
					t.Logf("seed %d: %s", seed, run.failure)
					return
				}
			}
			t.Error("no run has lost a write")
		})
	}
}
