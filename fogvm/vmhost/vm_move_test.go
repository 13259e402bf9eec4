package vmhost

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// moveWitness commits numbered rows, and keeps rewriting pages of its memory, which it checks each time.
// A second process notes when it has not run for long, in milliseconds of the guest's clock.
const moveWitness = `
import os, time
if os.fork() == 0:
    last = time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    while True:
        time.sleep(0.005)
        now = time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
        if now - last > 0.05:
            open("/run/gaps", "a").write("%d " % ((now - last) * 1000))
        last = now
rows, pages, n = open("/data/rows", "a"), bytearray(4096 * 509), 0
while True:
    for i in range(n * 16, n * 16 + 16):
        at = i % 509 * 4096
        assert pages[at] == i // 509 % 256
        pages[at] = (i // 509 + 1) % 256
    n += 1
    print(n, file=rows, flush=True)
    os.fsync(rows)
`

// One guest survives a move that fails during its pause, moves, and moves back.
func TestGuestMovesWithItsMemory(t *testing.T) {
	testtier.NeedAll(t) // TestE2ECopies moves a guest for every change
	t.Parallel()
	first, second := copiedRig(t), copiedRig(t).limited(t, generous)
	second.quick, second.cfg.Templates = false, "off"
	s := newMoveSwarm(t, first.vm, first, second)
	a, b := s.nodes[0], s.nodes[1]
	a.shell(t, "cat >/run/witness.py <<'END'"+moveWitness+"END\npython3 /run/witness.py >/run/out 2>&1 & echo $! >/run/pid; until test -s /data/rows; do sleep 0.1; done")
	// The witness must commit further rows, and none may be missing or repeated.
	const check = `cat /proc/sys/kernel/random/boot_id; n=$(wc -l </data/rows)
while kill -0 $(cat /run/pid) && test $(wc -l </data/rows) -lt $((n+3)); do sleep 0.05; done
cat /run/out; head -n $n /data/rows | awk '$1 != NR { print "row", NR, "is", $1; exit }'; dmesg | grep -i 'I/O error' || true`
	boot := a.shell(t, check)
	if strings.Contains(boot, "\n") {
		t.Fatal(boot)
	}
	// A VM's time counts on one node at a time, and not during its pauses.
	running := func() (sum time.Duration) {
		for _, n := range s.nodes {
			runs, err := n.ReadUsage(t.Context())
			must(t, err)
			for _, r := range runs {
				sum += r.Running
			}
		}
		return sum
	}
	testwait.Until(t, 2*keeperwire.SaveUsageInterval, "the keeper to save its reading", func() bool { return running() > 0 })
	began, before := time.Now(), running()
	defer func() {
		counted, took := running()-before, time.Since(began)
		t.Logf("both nodes have counted %v of %v", counted, took)
		if counted > took || counted < took/2 {
			t.Error("the time of the moves was counted twice, or lost")
		}
	}()
	for _, try := range []struct {
		from, to *moveNode
		breaksAt string
	}{{a, b, ""}, {b, a, "loaded"}, {b, a, "frozen"}, {b, a, ""}} {
		want := copies.MoveHandedOver
		if try.breaksAt != "" {
			s.failAt(try.breaksAt, s.breakStreams)
			want = copies.MoveFailed
		}
		try.from.shell(t, ">/run/gaps")
		holder, result := s.tryMove(try.from, try.to)
		t.Logf("%s: the guest saw gaps of [%s] ms", result.State, holder.shell(t, "cat /run/gaps"))
		if result.State != want || want == copies.MoveHandedOver && result.Reason != "" {
			t.Fatalf("the move has ended with %+v, want %s", result, want)
		}
		if got := holder.shell(t, check); got != boot {
			t.Fatalf("after a move that has %s, the guest reports %q, want %q", want, got, boot)
		}
	}
}

// Without the size that memorySize chooses, QEMU 7.2 loses dozens of this guest's pages in most moves.
// The test is not parallel: the target gives up after 20 s, and beside other guests the comparison takes longer.
func TestMoveCopiesEveryPageOfABusyGuest(t *testing.T) {
	testtier.NeedAll(t)
	first := copiedRig(t)
	s := newMoveSwarm(t, first.vm, first, copiedRig(t))
	a, b := s.nodes[0], s.nodes[1]
	a.shell(t, `python3 -c '
pages, n = bytearray(4096 * 40), 0
open("/run/busy", "w")
while True:
    n += 1
    pages[n % 40 * 4096] = n // 40 % 256
' >/dev/null 2>&1 & until test -e /run/busy; do sleep 0.1; done`)
	for range 5 {
		s.failAt("frozen", func() {
			defer s.breakStreams()
			if n, err := countDifferentPages(t, filepath.Join(a.r.cfg.Dir, s.vm.ID), filepath.Join(b.r.cfg.Dir, arrivalsDir, "*"), s.vm); n > 0 || err != nil {
				t.Errorf("%d pages differ: %v", n, err)
			}
		})
		s.tryMove(a, b)
		if len(s.faults) > 0 {
			t.Fatal("the move has ended before the pause")
		}
	}
}

// countDifferentPages must end before the target gives the move up. So it reads in pieces: with the race detector, a
// buffer for a whole guest takes many seconds to allocate.
func countDifferentPages(t *testing.T, dir, otherDir string, vm vmspec.VM) (n int, err error) {
	first, firstErr := openGuestMemory(t, dir, vm)
	second, err := openGuestMemory(t, otherDir, vm)
	if err = errors.Join(firstErr, err); err != nil {
		return 0, err
	}
	a, b := make([]byte, 1<<20), make([]byte, 1<<20)
	for left := int(second.Size()); left > 0 && err == nil; left -= len(a) {
		size := min(left, len(a))
		if _, err = io.ReadFull(first, a[:size]); err == nil {
			_, err = io.ReadFull(second, b[:size])
		}
		for at := 0; at < size; at += 4096 {
			if !bytes.Equal(a[at:at+4096], b[at:at+4096]) {
				n++
			}
		}
	}
	return n, err
}

// openGuestMemory opens a guest's memory in the QEMU of the one folder that matches pattern.
func openGuestMemory(t *testing.T, pattern string, vm vmspec.VM) (*io.SectionReader, error) {
	var st vmspec.Status
	states, err := filepath.Glob(filepath.Join(pattern, rundir.StateFile))
	if err != nil || len(states) != 1 || durable.ReadJSON(states[0], &st) != nil {
		return nil, fmt.Errorf("no single VM in %s: %v", pattern, err)
	}
	regions, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", st.PID))
	for line := range strings.Lines(string(regions)) {
		var from, to uint64
		if _, err := fmt.Sscanf(line, "%x-%x rw-", &from, &to); err != nil || to-from > vm.MemoryBytes || to-from < vm.MemoryBytes-1<<20 {
			continue
		}
		process, err := os.Open(fmt.Sprintf("/proc/%d/mem", st.PID))
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { process.Close() })
		return io.NewSectionReader(process, int64(from), int64(to-from)), nil
	}
	return nil, fmt.Errorf("QEMU has no region of the guest's size: %v", err)
}
