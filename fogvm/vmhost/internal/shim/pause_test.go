package shim

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/codes"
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
	s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: slog.New(slog.DiscardHandler), status: vmspec.Status{Phase: vmspec.Launching}}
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
			if st.Phase != vmspec.Launching || st.Reason != "" {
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
		before vmspec.Status
		reason string
		want   vmspec.Status
	}{
		{"paused while serving", vmspec.Status{Phase: vmspec.Running, Ready: true}, "full", vmspec.Status{Phase: vmspec.Unhealthy, Reason: "full", Why: codes.Why{Code: codes.Paused}}},
		{"paused while booting", vmspec.Status{Phase: vmspec.Launching}, "full", vmspec.Status{Phase: vmspec.Unhealthy, Reason: "full", Why: codes.Why{Code: codes.Paused}}},
		{"resumed while booting", vmspec.Status{Phase: vmspec.Unhealthy, Reason: "full"}, "", vmspec.Status{Phase: vmspec.Launching}},
		{"resumed, status left to the agent", vmspec.Status{Phase: vmspec.Unhealthy, Reason: "full", AgentAt: time.Unix(1, 0)}, "", vmspec.Status{Phase: vmspec.Unhealthy, Reason: "full", AgentAt: time.Unix(1, 0)}},
		{"paused while stopping", vmspec.Status{Phase: vmspec.Stopping}, "full", vmspec.Status{Phase: vmspec.Stopping}},
	} {
		s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: slog.New(slog.DiscardHandler), status: c.before}
		s.showPause(c.reason)
		if s.currentStatus() != c.want {
			t.Errorf("%s: got %+v", c.name, s.currentStatus())
		}
	}
}

func TestVMThatCannotPauseIsKilled(t *testing.T) {
	t.Parallel()
	cmd := exec.Command("sleep", "1000")
	must(t, cmd.Start())
	ours, theirs := net.Pipe() // a monitor that reads nothing
	defer theirs.Close()
	s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: testLogger(t)}
	s.lease.changed = make(chan struct{}, 1)
	m := &qemuProcess{signal: cmd.Process.Signal, monitorReady: make(chan struct{}), checkMayRun: s.lease.checkLease}
	m.qmp = qmp.New(ours, m.onEvent)
	close(m.monitorReady)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.watchLease(ctx, m)
	}()
	start := time.Now()
	s.setLease(boottime.Now() + 100*time.Millisecond)
	if err := cmd.Wait(); err == nil || !strings.Contains(err.Error(), "killed") {
		t.Errorf("ended: %v", err)
	}
	if why := m.killReason(); !strings.Contains(why, "could not be paused") {
		t.Errorf("reason %q", why)
	}
	if took := time.Since(start); took < PauseTimeout {
		t.Errorf("killed after %v", took)
	}
	cancel()
	<-ended
}
