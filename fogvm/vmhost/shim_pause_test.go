package vmhost

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
)

// The events of QEMU 7.2 when a write finds no space.
const (
	noSpace = `{"timestamp":{"seconds":1,"microseconds":2},"event":"BLOCK_IO_ERROR","data":{"device":"","nospace":true,"node-name":"disk","reason":"No space left on device","operation":"write","action":"stop"}}`
	stopped = `{"timestamp":{"seconds":1,"microseconds":3},"event":"STOP"}`
	resumed = `{"timestamp":{"seconds":1,"microseconds":4},"event":"RESUME"}`
)

// The shim keeps retrying, and shows the reason for the pause until the VM stays running.
func TestPausedVMIsResumed(t *testing.T) { synctest.Test(t, testPausedVMIsResumed) }

func testPausedVMIsResumed(t *testing.T) {
	ours, theirs := net.Pipe()
	defer theirs.Close()
	m := &qemuProcess{pauses: make(chan struct{}, 1), checkMayRun: func() error { return nil }}
	m.qmp = qmp.New(ours, m.onEvent)
	go m.qmp.Run()
	say := func(line string) {
		if _, err := fmt.Fprintln(theirs, line); err != nil {
			t.Error(err)
		}
	}
	conts := 0
	go func() {
		scanner := bufio.NewScanner(theirs)
		for scanner.Scan() {
			conts++
			if want := fmt.Sprintf(`{"execute":"cont","id":%d}`, conts); scanner.Text() != want {
				t.Errorf("sent %s", scanner.Text())
			}
			if conts == 1 {
				say(`{"error":{"class":"GenericError","desc":"not now"},"id":1}`)
				continue
			}
			say(resumed)
			say(fmt.Sprintf(`{"return":{},"id":%d}`, conts))
			if conts < 4 { // still no room
				say(noSpace)
				say(stopped)
			}
		}
	}()
	s := &shim{keeper: testKeeper(t, t.TempDir()).answer, log: slog.New(slog.DiscardHandler), status: Status{Phase: Launching}}
	told := make(chan string, 100)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		m.keepRunning(ctx, 20*time.Millisecond, func(reason string) {
			s.showPause(reason)
			told <- reason
		})
	}()
	say(noSpace)
	say(stopped)
	const why = "the VM is paused: cannot write its disk on the host: No space left on device"
	var all []string
	for {
		var reason string
		select {
		case reason = <-told:
		case <-time.After(10 * time.Second):
			t.Fatalf("only these reasons were reported: %q", all)
		}
		all = append(all, reason)
		st := s.currentStatus()
		if reason == "" {
			if st.Phase != Launching || st.Reason != "" {
				t.Errorf("running again: %+v", st)
			}
			break
		}
		if !strings.HasPrefix(reason, why) {
			t.Errorf("the reported reason is %q", reason)
		}
	}
	cancel()
	<-ended
	if conts != 4 || !strings.HasPrefix(all[0], why) || !strings.Contains(strings.Join(all, "|"), "not now") {
		t.Errorf("the shim sent cont %d times (want 4) and reported the reasons %q", conts, all)
	}
}

func TestPauseIsShown(t *testing.T) {
	for _, c := range []struct {
		name   string
		before Status
		reason string
		want   Status
	}{
		{"paused while serving", Status{Phase: Running, Ready: true}, "full", Status{Phase: Unhealthy, Reason: "full", Why: codes.Why{Code: codes.Paused}}},
		{"paused while booting", Status{Phase: Launching}, "full", Status{Phase: Unhealthy, Reason: "full", Why: codes.Why{Code: codes.Paused}}},
		{"resumed while booting", Status{Phase: Unhealthy, Reason: "full"}, "", Status{Phase: Launching}},
		{"resumed, status left to the agent", Status{Phase: Unhealthy, Reason: "full", AgentAt: time.Unix(1, 0)}, "", Status{Phase: Unhealthy, Reason: "full", AgentAt: time.Unix(1, 0)}},
		{"paused while stopping", Status{Phase: Stopping}, "full", Status{Phase: Stopping}},
	} {
		s := &shim{keeper: testKeeper(t, t.TempDir()).answer, log: slog.New(slog.DiscardHandler), status: c.before}
		s.showPause(c.reason)
		if s.currentStatus() != c.want {
			t.Errorf("%s: got %+v", c.name, s.currentStatus())
		}
	}
}

// A real VM waits until the host has space again, and loses nothing.
func TestVMOnAFullHost(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	must(t, os.MkdirAll(r.cfg.Dir, 0o711))
	small := filepath.Join(r.cfg.Dir, "web-0")
	must(t, os.Mkdir(small, 0o700))
	if err := syscall.Mount("tmpfs", small, "tmpfs", 0, "size=48m,mode=0700"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	defer func() {
		if err := syscall.Unmount(small, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	}()
	// The folder must belong to this VM, or the Manager would delete the mount point.
	must(t, durable.SaveJSON(filepath.Join(small, specFile), vmspec.Spec{VM: r.vm}))
	m := r.manage(t)
	m.sync(t, r.vm)
	before := m.await(t, r, "web-0", "ready", ready)
	written := make(chan string, 1)
	go func() {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "head -c 96000000 /dev/urandom >/big && sync && wc -c </big"}})
		written <- fmt.Sprint(strings.TrimSpace(out), " ", code)
	}()
	s := m.await(t, r, "web-0", "paused", func(s Status) bool { return s.Phase == Unhealthy && strings.Contains(s.Reason, "No space left") })
	if s.Ready || s.PID != before.PID {
		t.Errorf("got %+v", s)
	}
	if err := syscall.Mount("tmpfs", small, "tmpfs", syscall.MS_REMOUNT, "size=256m"); err != nil {
		t.Fatal(err)
	}
	if s := m.await(t, r, "web-0", "ready again", ready); s.PID != before.PID {
		t.Errorf("rebooted: %+v, was %+v", s, before)
	}
	if got := <-written; got != "96000000 0" {
		t.Errorf("wrote %q", got)
	}
	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "stopped", func(s Status) bool { return s.Phase == Stopped })
	if err := os.Remove(filepath.Join(small, diskFile)); err != nil {
		t.Error(err)
	}
}
