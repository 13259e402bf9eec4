package vmhost

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shim"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// renewerVerb makes this test binary start a shim and renew its VM's lease until it is killed.
const renewerVerb = "fogvm-test-renewer"

// shortLease is the length of each renewal.
const shortLease = 700 * time.Millisecond

func runRenewer(dir string) error {
	ctx := context.Background()
	q := &qemuHypervisor{cfg: Config{ShimCommand: []string{os.Args[0], shimVerb}}}
	if err := q.launchShim(ctx, dir, nil); err != nil {
		return err
	}
	inst := q.newHandle(dir, vmspec.Spec{})
	for tick := time.Tick(shortLease / 3); ; <-tick {
		if err := inst.call(ctx, shimwire.Request{Op: shimwire.OpHold, Until: boottime.Now() + shortLease}); err != nil {
			return err
		}
	}
}

// tickingROM is firmware that writes dots to the serial console for ever.
func tickingROM() []byte {
	rom := make([]byte, 64<<10)
	copy(rom, []byte{
		0xba, 0xf8, 0x03, // mov dx, COM1
		0xb0, '.', //        mov al, '.'
		0xee,             // out dx, al
		0xbb, 0x20, 0x00, // mov bx, 32
		0xb9, 0xff, 0xff, // mov cx, 65535
		0x49, 0x75, 0xfd, // dec cx; jnz
		0x4b, 0x75, 0xf7, // dec bx; jnz
		0xeb, 0xec, //       jmp 0
	})
	copy(rom[0xfff0:], []byte{0xe9, 0x0d, 0x00}) // jmp 0
	return rom
}

// ticker is a VM of nothing but tickingROM, in a real QEMU under a real shim.
type ticker struct {
	t    *testing.T
	dir  string
	inst *shimHandle
}

// newTicker prepares the VM's directory. Its QEMU is a script that keeps only the monitor, the
// console and -S from the real command line.
func newTicker(t *testing.T) *ticker {
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		t.Skip("qemu-system-x86_64 is not installed")
	}
	dir := t.TempDir()
	file := func(name, content string) string {
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, []byte(content), 0o755))
		return path
	}
	rom := file("rom", string(tickingROM()))
	script := file("qemu", `#!/bin/sh
s=
for a in "$@"; do [ "$a" = -S ] && s=-S; done
exec qemu-system-x86_64 -name guest=web-0 -nodefaults -no-user-config -display none -machine q35 -accel tcg -m 16M -bios `+rom+` \
	-chardev socket,id=qmp,fd=3 -mon chardev=qmp,mode=control -chardev socket,id=console,fd=4 -serial chardev:console $s
`)
	vm := vmspec.VM{ID: "web-0", Incarnation: "1", Run: true, Leased: true, Kernel: rom, Lowers: []string{rom}, VCPU: 1, MemoryBytes: vmspec.MinMemory, DiskBytes: vmspec.MinDisk}
	file(rundir.DiskFile, "")
	must(t, durable.SaveJSON(filepath.Join(dir, rundir.SpecFile), vmspec.Spec{VM: vm, QEMU: script, Accel: "tcg", Initramfs: rom, StopTimeout: time.Second}))
	q := &qemuHypervisor{cfg: Config{ShimCommand: []string{os.Args[0], shimVerb}}, log: testLogger(t)}
	k := &ticker{t: t, dir: dir, inst: q.newHandle(dir, vmspec.Spec{})}
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(dir, rundir.ShimLog)) // may not be there
			t.Logf("shim.log:\n%s", log)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		if err := k.inst.stop(ctx, true); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	return k
}

func (k *ticker) ticks() int {
	b, err := os.ReadFile(filepath.Join(k.dir, rundir.ConsoleLog))
	if err != nil && !os.IsNotExist(err) {
		k.t.Fatal(err)
	}
	return strings.Count(string(b), ".")
}

func (k *ticker) status() vmspec.Status {
	var s vmspec.Status
	if err := durable.ReadJSON(filepath.Join(k.dir, rundir.StateFile), &s); err != nil && !os.IsNotExist(err) {
		k.t.Fatal(err)
	}
	return s
}

// goesOn waits until the VM ticks.
func (k *ticker) goesOn() {
	k.t.Helper()
	n := k.ticks()
	testwait.Until(k.t, 20*time.Second, "the VM runs", func() bool { return k.ticks() > n })
}

// endsBy waits until the VM stops ticking, and checks that its last tick came by until, plus the
// time that a pause may take.
func (k *ticker) endsBy(until time.Duration) {
	k.t.Helper()
	n, last := k.ticks(), boottime.Now()
	testwait.Until(k.t, 30*time.Second, "the VM pauses", func() bool {
		now := boottime.Now()
		if m := k.ticks(); m > n {
			n, last = m, now
		}
		return now > until && now-last > time.Second
	})
	k.t.Logf("the last tick was seen %v after the lease's end", last-until)
	if last > until+shim.PauseTimeout {
		k.t.Errorf("the VM ran until %v, but its lease expired at %v", last, until)
	}
	if s := k.status(); s.Phase != vmspec.Unhealthy || s.Ready || s.Reason != shimwire.PausedReason || !s.Leased {
		k.t.Errorf("the paused VM has the wrong status: %+v", s)
	}
}

// A real VM starts paused, runs while its lease lasts, pauses at its end, and resumes after a
// renewal. It also pauses if the host has slept past the end.
func TestLeaseIsEnforced(t *testing.T) {
	t.Parallel()
	k := newTicker(t)
	ctx := context.Background()
	if err := k.inst.q.launchShim(ctx, k.dir, nil); err != nil {
		t.Fatal(err)
	}
	hold := func(d time.Duration) time.Duration {
		t.Helper()
		until := boottime.Now() + d
		if err := k.inst.call(ctx, shimwire.Request{Op: shimwire.OpHold, Until: until}); err != nil {
			t.Fatal(err)
		}
		return until
	}
	testwait.Until(t, 20*time.Second, "a reason", func() bool { return k.status().Reason == shimwire.PausedReason })
	if n := k.ticks(); n != 0 {
		t.Errorf("the VM ticked %d times without a lease", n)
	}
	until := hold(4 * time.Second)
	k.goesOn()
	testwait.Until(t, 20*time.Second, "the status shows the lease and no pause", func() bool {
		s := k.status()
		return s.HeldUntil == until && s.Reason == ""
	})
	k.endsBy(until)
	hold(-time.Minute)
	if k.status().HeldUntil != until {
		t.Error("a lease that expires earlier changed HeldUntil")
	}
	until = hold(2 * time.Second)
	k.goesOn()

	// Simulate sleep: nothing executes, and time passes.
	s := k.status()
	for _, pid := range []int{s.ShimPID, s.PID} {
		must(t, syscall.Kill(pid, syscall.SIGSTOP))
	}
	testwait.Until(t, time.Minute, "time", func() bool { return boottime.Now() > until+time.Second })
	woke := boottime.Now()
	for _, pid := range []int{s.PID, s.ShimPID} {
		must(t, syscall.Kill(pid, syscall.SIGCONT))
	}
	k.endsBy(woke)
	hold(10 * time.Second)
	k.goesOn()
	log, err := os.ReadFile(filepath.Join(k.dir, rundir.ShimLog))
	if n := strings.Count(string(log), "msg=paused"); err != nil || n == 0 || n > 20 {
		t.Errorf("the shim logged %d pauses, want 1 to 20: %v", n, err)
	}
}

// The daemon that renews the lease is killed, and the VM still pauses.
func TestLeaseOutlivesTheDaemon(t *testing.T) {
	t.Parallel()
	k := newTicker(t)
	daemon := exec.Command(os.Args[0], renewerVerb, k.dir)
	var said strings.Builder
	daemon.Stderr = &said
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, 30*time.Second, fmt.Sprint("the VM runs ", &said), func() bool { return k.ticks() > 5 })
	before := k.status().HeldUntil
	testwait.Until(t, 30*time.Second, "the lease is renewed", func() bool { return k.status().HeldUntil > before })
	k.goesOn()
	if err := daemon.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = daemon.Wait() // killed on purpose
	k.endsBy(k.status().HeldUntil)
	if err := k.inst.call(context.Background(), shimwire.Request{Op: shimwire.OpHold, Until: boottime.Now() + 10*time.Second}); err != nil {
		t.Fatal(err)
	}
	k.goesOn()
}

func TestFakeEnforcesLeases(t *testing.T) {
	r := fakeRig(t)
	r.vm.Leased = true
	m := r.manage(t)
	m.sync(t, r.vm)
	paused := func(s vmspec.Status) bool { return s.Leased && !s.Ready && s.Reason == shimwire.PausedReason }
	m.await(t, r, "web-0", "paused", paused)
	until := boottime.Now() + 300*time.Millisecond
	if err := m.RunUntil(t.Context(), "web-0", until); err != nil {
		t.Fatal(err)
	}
	m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HeldUntil == until })
	m.await(t, r, "web-0", "paused again", paused)
	if now := boottime.Now(); now < until {
		t.Errorf("paused %v early", until-now)
	}
	if err := m.RunUntil(t.Context(), "web-0", boottime.Now()+time.Minute); err != nil {
		t.Fatal(err)
	}
	m.await(t, r, "web-0", "ready again", ready)
	if err := m.RunUntil(t.Context(), "nobody-0", 1); err == nil {
		t.Error("RunUntil succeeded for an unknown VM")
	}
}
