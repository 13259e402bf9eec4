//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/sim/proc"
)

// tickingROM is firmware that writes a dot to the serial console at each timer interrupt, 100 times
// a second. It sleeps in between, and so leaves the CPU to other tests.
func tickingROM() []byte {
	rom := make([]byte, 64<<10)
	copy(rom, []byte{
		0xcf,                               // 0: iret
		0xc7, 0x06, 0x22, 0x00, 0x00, 0xf0, // 1: point interrupt 8 to f000:0
		0xb0, 0x13, 0xe6, 0x20, //             initialise the interrupt controller:
		0xb0, 0x08, 0xe6, 0x21, //             the timer is interrupt 8,
		0xb0, 0x03, 0xe6, 0x21, //             which needs no acknowledgement
		0xb0, 0x34, 0xe6, 0x43, //             start the timer,
		0xb0, 0x2e, 0xe6, 0x40, 0xe6, 0x40, // with a period of 10 ms
		0xba, 0xf8, 0x03, //                   mov dx, COM1
		0xb0, '.', //                          mov al, '.'
		0xfb,       //                         sti
		0xee, 0xf4, //                         out dx, al; hlt
		0xeb, 0xfc, //                         jmp to out
	})
	copy(rom[0xfff0:], []byte{0xea, 0x01, 0x00, 0x00, 0xf0}) // jmp f000:1
	return rom
}

// tickingQEMU returns a folder with a fake qemu-system-x86_64. It keeps the arguments that the shim
// needs (monitor, console, -S) and runs tickingROM, which needs no boot.
func tickingQEMU(t *testing.T) string {
	real, err := exec.LookPath("qemu-system-x86_64")
	must(t, err)
	dir, err := os.MkdirTemp("", "form-qemu-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	rom := filepath.Join(dir, "rom")
	script := `#!/bin/sh
s=
for a in "$@"; do [ "$a" = -S ] && s=-S; done
case "$*" in
*guest=template*) exit 1 ;;
*-name\ guest=*) exec ` + real + ` -name guest=ticker -nodefaults -no-user-config -display none -machine q35 -cpu qemu64,-apic -accel tcg -m 16M -bios ` + rom + ` \
	-chardev socket,id=qmp,fd=3 -mon chardev=qmp,mode=control -chardev socket,id=console,fd=4 -serial chardev:console $s ;;
*) exec ` + real + ` "$@" ;;
esac
`
	err = errors.Join(os.Chmod(dir, 0o755), os.WriteFile(rom, tickingROM(), 0o644),
		os.WriteFile(filepath.Join(dir, "qemu-system-x86_64"), []byte(script), 0o755))
	must(t, err)
	return dir
}

// tickWatch detects which nodes' VMs tick, from the console logs that their shims write.
type tickWatch struct {
	proc.Ticks
	end   chan struct{}
	ended chan struct{}
}

const (
	tickEvery = 20 * time.Millisecond   // polling interval
	tickPause = 1500 * time.Millisecond // longest gap between ticks of one run
	ticker    = "ticker"                // the instance's name
)

func (f *fleet) watchTicks() *tickWatch {
	w := &tickWatch{Pause: tickPause, end: make(chan struct{}), ended: make(chan struct{})}
	tick := time.NewTicker(tickEvery)
	go func() {
		defer close(w.ended)
		defer tick.Stop()
		size, looked := make([]int64, len(f.nodes)), time.Now()
		for {
			for i, m := range f.nodes {
				// A log that is being deleted vanishes for a moment, and returns under another name.
				if n := m.consoleSize(); n != size[i] && n > 0 {
					w.Ticked(i, ticker, 0, looked, time.Now())
					size[i] = n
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

// runner returns the index of a node, other than those in not, whose VM has ticked since then. It
// returns -1 if there is none.
func (w *tickWatch) runner(f *fleet, then time.Time, not ...int) int {
	for i := range f.nodes {
		if !slices.Contains(not, i) && w.Since(i, then) {
			return i
		}
	}
	return -1
}

func (w *tickWatch) stop() {
	close(w.end)
	<-w.ended
}

// consoleSize returns the size of the console log of the node's VM, or 0.
func (m *member) consoleSize() (size int64) {
	logs, err := filepath.Glob(filepath.Join(m.dir, "data", "vms", "*", "console.log"))
	if err != nil {
		return 0
	}
	for _, path := range logs {
		if info, err := os.Stat(path); err == nil { // the file may have just been removed
			size += info.Size()
		}
	}
	return size
}

func (m *member) checkPaused() error {
	states, err := filepath.Glob(filepath.Join(m.dir, "data", "vms", "*", "state.json"))
	if err != nil || len(states) != 1 {
		return fmt.Errorf("%d VMs: %v", len(states), err)
	}
	b, err := os.ReadFile(states[0])
	if err != nil {
		return err
	}
	var s struct {
		Phase string `json:"phase"`
		Ready bool   `json:"ready"`
	}
	if err := json.Unmarshal(b, &s); err != nil || s.Phase != "unhealthy" || s.Ready {
		return fmt.Errorf("%s %v", b, err)
	}
	return nil
}

func (m *member) signal(s syscall.Signal) {
	m.f.t.Helper()
	for _, pid := range m.findProcesses("") {
		if err := syscall.Kill(pid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
			m.f.t.Fatal(err)
		}
	}
}

// TestE2EFence: at most one VM of a fenced instance runs at any moment. The test judges by the
// consoles, not by status reports, and uses real shims and the default lease. It kills the holder's
// formd, and then freezes and resumes the holder's whole host.
func TestE2EFence(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		return
	}
	qemu, f := tickingQEMU(t), emptyFleet(t)
	f.path = qemu + ":" + f.path
	f.startNodes(3, "--accel", "tcg", "--takeover-delay", "1s")
	me := f.via(f.nodes[0])
	me.setUp()
	app := t.TempDir()
	form := "NAME ticker\nNOCOPY\nPARTITION fence\nREPLICAS 3\nMEM 256\nDISK 1\nENTRYPOINT [\"/bin/true\"]\n"
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte(form), 0o644))
	w := f.watchTicks()
	defer func() {
		w.stop()
		if !t.Failed() {
			w.assertNoOverlap(t)
		}
	}()
	begun := time.Now()
	me.must("ship", rig.LastLine(me.must("pack", "build", app)), "--no-wait")
	next := func(what string, since time.Time, not ...int) (node int) {
		t.Helper()
		f.eventually(4*time.Minute, what, func() error {
			if node = w.runner(f, since, not...); node < 0 {
				return errors.New("nothing ticks")
			}
			return nil
		})
		return node
	}
	first := next("the first VM to run", begun)

	f.nodes[first].kill()
	killed := time.Now()
	second := next("another VM to run after formd was killed", killed, first)
	if err := f.nodes[first].checkPaused(); err != nil {
		t.Errorf("the VM of the killed formd is not reported as paused: %v", err)
	}
	f.nodes[first].run()
	f.eventually(2*time.Minute, "the first VM to end", func() error { return f.nodes[first].checkIdle() })

	asleep := f.nodes[second]
	asleep.signal(syscall.SIGSTOP)
	stopped := time.Now()
	third := next("another VM to run after the host stood still", stopped.Add(tickPause), second)
	asleep.signal(syscall.SIGCONT)
	woke := time.Now()
	f.eventually(2*time.Minute, "the VM of the frozen host to end", asleep.checkIdle)
	if !w.Since(third, woke) {
		t.Error("the third VM stopped running after the frozen host resumed")
	}
	// The guest runs briefly until its shim has read the clock.
	t.Logf("the VM of the frozen host ran for %v after the host resumed", w.Forgive(second, woke, woke.Add(pauseLimit)))
}

// pauseLimit is how long a VM may run after its host woke past the lease.
const pauseLimit = 2 * time.Second

func (m *member) checkIdle() error {
	if left := m.findProcesses("qemu-system"); len(left) > 0 {
		return fmt.Errorf("VM processes still run: %v", left)
	}
	return nil
}

// assertNoOverlap fails the test if the VMs of two nodes ran at the same time.
func (w *tickWatch) assertNoOverlap(t *testing.T) {
	t.Helper()
	spans := w.Spans(ticker)
	for i, s := range spans {
		t.Logf("n%d ran for %.1f s", s.Node+1, s.To.Sub(s.From).Seconds())
		if i > 0 && spans[i-1].Node != s.Node {
			t.Logf("%.1f s after n%d", s.From.Sub(spans[i-1].To).Seconds(), spans[i-1].Node+1)
		}
	}
	if twice := w.Twice(ticker); len(twice) > 0 || len(spans) < 3 {
		t.Errorf("the instance ran in %d periods (want at least 3), with the overlaps %v (want none)", len(spans), twice)
	}
}
