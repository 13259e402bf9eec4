package shim

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// The guest controls its console, whose text ends up in a signed statement of limited size.
func TestReasonsAreBounded(t *testing.T) {
	dir := t.TempDir()
	s := &shim{keeper: keeper.NewAnswerer(dir, testLogger(t)), log: testLogger(t)}
	s.updateStatus(func(st *vmspec.Status) {
		st.Reason = "the guest's kernel panicked: " + strings.Repeat("\x1b[31m", 4000)
	})
	var saved vmspec.Status
	if err := durable.ReadJSON(filepath.Join(dir, rundir.StateFile), &saved); err != nil {
		t.Fatal(err)
	}
	if n := len(saved.Reason); n == 0 || n > guestwire.MaxReason || strings.Contains(saved.Reason, "\x1b") {
		t.Errorf("the saved reason (%d bytes) is empty, too long or contains an escape character: %q", n, saved.Reason)
	}
}

// A stop step that hangs or fails costs no more than its timeout.
func TestStopStepsEscalate(t *testing.T) {
	killed := errors.New("killed")
	for _, c := range []struct {
		name  string
		works string // the step that ends the VM
		want  []string
		took  time.Duration
		err   error
	}{
		{"the agent stops the VM", "agent", []string{"agent"}, 0, nil},
		{"nobody listens", "SIGINT", []string{"agent", "power button", "SIGINT"}, 17 * time.Second, nil},
		{"only SIGKILL works", "SIGKILL", []string{"agent", "power button", "SIGINT", "SIGKILL"}, 22 * time.Second, killed},
	} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var tried []string
			exited, over := make(chan error, 1), make(chan struct{})
			act := func(name string, otherwise func() error) func() error {
				return func() error {
					mu.Lock()
					defer mu.Unlock()
					tried = append(tried, name)
					if name == c.works {
						exited <- c.err
						return nil
					}
					mu.Unlock()
					defer mu.Lock()
					return otherwise()
				}
			}
			hang := func() error { <-over; return nil }
			fail := func() error { return errors.New("no such device") }
			s := &shim{log: testLogger(t)}
			start := time.Now()
			err := s.runStopSteps([]stopStep{
				{"agent", act("agent", hang), 15 * time.Second, nil}, {"power button", act("power button", fail), 2 * time.Second, nil},
				{"SIGINT", act("SIGINT", hang), 5 * time.Second, nil}, {"SIGKILL", act("SIGKILL", hang), time.Hour, nil},
			}, exited)
			close(over)
			synctest.Wait()
			if took := time.Since(start); !errors.Is(err, c.err) || took != c.took || !slices.Equal(tried, c.want) {
				t.Errorf("%s: %v after %s by %q", c.name, err, took, tried)
			}
		})
	}
}

// The shim disconnects from a guest that breaks its channel, and still detects its silence.
func TestBrokenChannel(t *testing.T) {
	ours, theirs := net.Pipe()
	defer theirs.Close()
	go func() {
		hello := append([]byte("formation-guest"), guestwire.Version)
		if _, err := theirs.Write(hello); err != nil {
			return
		}
		if _, err := io.ReadFull(theirs, hello); err != nil {
			return
		}
		session, err := yamux.Server(theirs, nil) // with keep-alive: pings
		if err != nil {
			return
		}
		control, err := session.Accept()
		if err != nil {
			return
		}
		if _, _, err := guestwire.ReadFrame(control); err == nil {
			_ = guestwire.WriteFrame(control, guestwire.FrameJSON, []byte(`{"hello":{"version":1}}`))
			_, _, _ = guestwire.ReadFrame(control) // the host's first message after the hello
			_, _ = session.Ping()
		}
	}()
	ctx, cancel := context.WithCancel(t.Context())
	s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: testLogger(t)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.followAgents(ctx, ours)
	}()
	testwait.Until(t, 10*time.Second, "the shim disconnects from the guest", func() bool {
		_, err := s.connectedAgent()
		return err != nil && !s.currentStatus().AgentAt.IsZero()
	})
	select {
	case <-done:
		t.Error("followAgents returned, so the shim no longer detects a silent guest")
	default:
	}
	cancel()
	<-done
}

// A move is reported as done once the VM runs, which is a moment before its agent has connected.
func TestACommandWaitsForAnAgentThatReturns(t *testing.T) {
	for _, c := range []struct {
		name           string
		arrived, wasUp bool
		connects       bool
		waits          time.Duration
	}{
		{name: "after a move", arrived: true, connects: true, waits: time.Second},
		{name: "while the agent is replaced", wasUp: true, connects: true, waits: time.Second},
		{name: "the agent stays away", wasUp: true, waits: agentPatience},
		{name: "the guest boots"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &shim{}
			if c.arrived {
				s.arrival = &shimArrival{}
			}
			if c.wasUp {
				s.status.AgentAt = time.Now()
			}
			if c.connects {
				time.AfterFunc(time.Second, func() { s.setAgent(&guestwire.Conn{}) })
			}
			start := time.Now()
			_, err := s.awaitAgent()
			if waited := time.Since(start); (err == nil) != c.connects || waited != c.waits {
				t.Errorf("%s: error %v after %s", c.name, err, waited)
			}
		})
	}
}

func TestOnlyAHungBootIsEnded(t *testing.T) {
	for _, up := range []bool{false, true} {
		cmd := exec.Command("sleep", "1000")
		must(t, cmd.Start())
		exited := make(chan error, 1)
		go func() { exited <- cmd.Wait() }()
		s := &shim{
			keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), totalTimeout: 10 * time.Millisecond, firstTimeout: time.Millisecond, stop: make(chan bool, 1),
			log: slog.New(slog.DiscardHandler), watchers: map[chan struct{}]struct{}{},
		}
		s.spec.StopTimeout = time.Second
		if up {
			s.status.AgentAt = time.Now()
			time.AfterFunc(10*s.totalTimeout, func() { s.stop <- true })
		}
		asked, hung, _ := s.awaitExit(t.Context(), &qemuProcess{signal: cmd.Process.Signal, exited: exited})
		if asked != up || hung == up {
			t.Errorf("agent up: %v; awaitExit reported stop requested: %v, hung: %v", up, asked, hung)
		}
	}
}

// Each attempt gets more time, up to the total. A leased VM, which may be paused, gets the total at
// once. A start from a template gets as long as a first boot.
func TestAHungBootIsTriedAgain(t *testing.T) {
	for _, c := range []struct {
		leased bool
		from   *templates.Template
		want   []time.Duration // the total wait after each boot
	}{
		{false, nil, []time.Duration{2, 6, 10}},
		{true, nil, []time.Duration{10}},
		{false, &templates.Template{}, []time.Duration{2}},
	} {
		s := &shim{
			keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), totalTimeout: 10 * time.Millisecond, firstTimeout: 2 * time.Millisecond, stop: make(chan bool, 1),
			log: slog.New(slog.DiscardHandler), watchers: map[chan struct{}]struct{}{},
		}
		s.spec.StopTimeout, s.spec.VM.Leased = time.Second, c.leased
		for _, want := range c.want {
			cmd := exec.Command("sleep", "1000")
			must(t, cmd.Start())
			exited := make(chan error, 1)
			go func() { exited <- cmd.Wait() }()
			if _, hung, _ := s.awaitExit(t.Context(), &qemuProcess{signal: cmd.Process.Signal, exited: exited, from: c.from}); !hung || s.waited != want*time.Millisecond {
				t.Errorf("leased: %v; hung: %v after a total wait of %v, want hung after %v ms", c.leased, hung, s.waited, int(want))
			}
		}
	}
}

// The text of an end must imply its code, because a claim omits a code that its text implies.
func TestEndsOfAVMHaveCodes(t *testing.T) {
	for _, c := range []struct {
		shutdown, console string
		want              codes.Code
	}{
		{"guest-reset", "Kernel panic - not syncing\n", codes.KernelPanic},
		{"guest-shutdown", "", codes.PoweredOff},
		{"guest-shutdown", "level=ERROR no root\n", codes.PoweredOff},
		{"guest-reset", "x\n", codes.PoweredOff},
		{"", "", codes.QEMUEnded},
	} {
		err := exitReason(&qemuProcess{shutdown: c.shutdown}, nil, c.console)
		if implied := codes.FromText(err.Error()).Code; codes.Of(err) != c.want || implied != c.want {
			t.Errorf("%q has the code %q and implies %q, want %q", err, codes.Of(err), implied, c.want)
		}
	}
}

func TestAGrownDiskNoLongerCountsAsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := guestwire.Status{Phase: guestwire.PhaseReady, Reason: "full", Why: codes.Why{Code: codes.DiskFull}}
		s := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: testLogger(t)}
		s.applyGuestStatus(full)
		time.AfterFunc(roomReportTime/2, func() { s.applyGuestStatus(guestwire.Status{Phase: guestwire.PhaseReady}) })
		s.finishGrowth(t.Context(), 1)
		if s.currentStatus().Restart != 1 || s.currentStatus().Reason != "" {
			t.Errorf("after the growth, the status is %+v", s.currentStatus())
		}
		s.applyGuestStatus(full)
		s.finishGrowth(t.Context(), 2)
		if s.currentStatus().Restart != 2 {
			t.Error("a disk that stays full has kept the growth from ending")
		}
	})
}

func TestShimCountsStoredOutputUpToTheLastLineBreak(t *testing.T) {
	var s shim
	counter := lineCounter{to: io.Discard, complete: &s.storedOutput}
	for _, step := range []struct {
		text string
		want int64
	}{{"on", 0}, {"e\ntw", 4}, {"o", 4}, {"\nthree\n", 14}} {
		if _, err := io.WriteString(&counter, step.text); err != nil || s.storedOutput.Load() != step.want {
			t.Errorf("after %q: %d bytes, %v; want %d", step.text, s.storedOutput.Load(), err, step.want)
		}
	}
}

func TestAShimEndsALifetimeWithoutFormd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := &shim{log: slog.New(slog.DiscardHandler), stop: make(chan bool, 1)}, time.Now()
		for _, lifetime := range []time.Duration{time.Minute, time.Hour} {
			must(t, s.setFence(fence.Fence{Expires: began.Add(lifetime).Unix()}))
		}
		if isForced := <-s.stop; isForced || time.Since(began) != time.Hour+expiryGrace || !s.mesh.Isolated.Load() {
			t.Errorf("the stop comes after %s; forced: %t", time.Since(began), isForced)
		}
	})
}

func TestTheGuestsCodeReachesTheShimsStatus(t *testing.T) {
	s, crash := &shim{keeper: keeper.NewAnswerer(t.TempDir(), testLogger(t)), log: testLogger(t)}, codes.Why{Code: codes.Killed, ExitCode: 139}
	s.applyGuestStatus(guestwire.Status{Phase: guestwire.PhaseUnhealthy, Reason: "reworded", Why: crash})
	if got := s.currentStatus().Why; got != crash {
		t.Errorf("the status has the code %v", got)
	}
}

func TestAHungGuestGoesOnWithTheKeepersAccelerator(t *testing.T) {
	s := &shim{log: testLogger(t), keeper: func(r keeperwire.Request) (reply keeperwire.Reply, _ []*os.File, _ error) {
		if r.Op == keeperwire.AskReportHungBoot {
			reply.Accel = "tcg"
		}
		return reply, nil, nil
	}}
	s.fallBackToEmulation()
	if got := s.currentStatus().Accel; got != "tcg" {
		t.Errorf("the hung guest continues with %q", got)
	}
}
