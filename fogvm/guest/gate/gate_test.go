package gate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

// fakeMachine records its steps, and fails the one that fail names.
type fakeMachine struct {
	steps recording
	dir   string
	fail  func(step string) error
}

func (m *fakeMachine) do(step string) error {
	fmt.Fprintf(&m.steps, "[%s]", step)
	return m.fail(step)
}

func (m *fakeMachine) loadDrivers()                                         {}
func (m *fakeMachine) openLayers(*custody.Unlocked, guestwire.Config) error { return m.do("layers") }
func (m *fakeMachine) openDisks(*custody.Unlocked, bool) error              { return m.do("disks") }
func (m *fakeMachine) startAgent(string) error                              { return m.do("agent") }
func (m *fakeMachine) flushDisks() error                                    { return m.do("flush") }
func (m *fakeMachine) markDisks() error                                     { return nil }
func (m *fakeMachine) logFile() string                                      { return filepath.Join(m.dir, "log") }
func (m *fakeMachine) setClock(t time.Time) error                           { return m.do(fmt.Sprint("clock ", t.Unix())) }

func (m *fakeMachine) dialPort(context.Context, int) (*net.TCPConn, error) {
	return nil, errors.New("refused")
}

// startGate runs a gate without a VM. Its host has hardware that the test's owner takes for real.
func startGate(t *testing.T, fail func(step string) error) (*hostSide, *gate, *fakeMachine, custodytest.Host) {
	return startGateIn(custodytest.New(t, run.ConfidentialOn), fail)
}

func startGateIn(w *custodytest.World, fail func(step string) error) (*hostSide, *gate, *fakeMachine, custodytest.Host) {
	node := w.ReplicaHost("n1", 0)
	keys := custody.NewGuest(custody.GuestConfig{Vendor: w.Vendor(), Report: func(data [64]byte) ([]byte, error) {
		e, err := w.Attest(node, data)
		return e.Report, err
	}})
	m := &fakeMachine{dir: w.TempDir(), fail: fail}
	g := newGate(m, keys, slog.New(slog.DiscardHandler))
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		g.run(w.Context(), far, guestwire.Info{Version: guestwire.Version})
	}()
	return connectHost(w, near), g, m, node
}

func failNever(string) error { return nil }

func TestGateWaitsForItsKeyAndRunsOnlySyncForItsHost(t *testing.T) {
	h, _, m, _ := startGate(t, failNever)
	if s := h.awaitStatus(guestwire.PhaseStarting, "waits for its key"); s.Why.Code != codes.AwaitsKey || h.conn.Info().Marks() != (guestwire.Marks{}) {
		t.Errorf("status %+v, hello %+v", s, h.conn.Info())
	}
	for _, argv := range [][]string{{"sh"}, append(guestwire.SyncVolumesCommand(), "x"), guestwire.GrowDiskCommand(guestwire.DiskSerial, 1)} {
		if _, err := h.runAsHost(argv...); codes.Of(err) != codes.NotAllowed {
			t.Errorf("%q: %v", argv, err)
		}
	}
	if code, err := h.runAsHost(guestwire.SyncVolumesCommand()...); code != 0 || err != nil || !m.steps.contains("[flush]") {
		t.Errorf("sync: code %d, %v", code, err)
	}
	logs, err := h.conn.Logs()
	h.Must(err)
	if n, err := logs.Read(make([]byte, 1)); n > 0 || err == nil {
		t.Error("the host gets logs")
	}
	err = h.conn.Power(guestwire.Power{}) // may fail although it arrived, because it ends the VM
	if s := h.awaitEnd(); s.Phase != guestwire.PhaseStopping || m.steps.contains("[layers]") {
		t.Errorf("the last status is %+v; %v", s, err)
	}
}

func TestFailureOfEachStepEndsTheVMWithItsReason(t *testing.T) {
	for _, failing := range []string{"layers", "disks", "agent"} {
		answered := make(chan struct{})
		h, _, m, node := startGate(t, func(step string) error {
			if step == failing {
				<-answered // or the end of the VM might cut the answer off
				return errors.New("no " + step)
			}
			return nil
		})
		h.unlock(node)
		close(answered)
		<-h.gone
		s := h.lastStatus()
		if s.Phase != guestwire.PhaseFailed || s.Why.Code != codes.BootFailed || !strings.HasSuffix(s.Reason, "no "+failing) || failing != "agent" && m.steps.contains("[agent]") {
			t.Errorf("%s: the last status is %+v", failing, s)
		}
	}
}

func TestEndingGuestWaitsAWhileForItsHostToTakeItsLastMarks(t *testing.T) {
	for _, limit := range []time.Duration{time.Hour, time.Millisecond} {
		var g *gate
		h, g, _, node := startGate(t, func(step string) error {
			switch step {
			case "disks":
				return g.custody.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{Blank: true})
			case "agent":
				g.lastMarksTime = limit
				return errors.New("the end")
			case "flush":
				return g.custody.MarkDisk(custody.VolumesDisk, stmt.ID{1}, 7)
			}
			return nil
		})
		h.unlock(node)
		if limit == time.Hour {
			h.waitUntil("the last mark", func() bool { return len(g.custody.Handle(custody.Call{}).State.Marks) == 1 })
			h.awaitStatus(guestwire.PhaseFailed, "the end")
			if marks := h.call(custody.Call{}).Marks; len(marks) != 1 {
				t.Errorf("the host gets %d marks", len(marks))
			}
		}
		h.awaitEnd()
	}
}

func TestForeignDiskEndsTheBoot(t *testing.T) {
	h, _, _, node := startGate(t, func(step string) error { return map[string]error{"disks": custody.ErrForeignDisk}[step] })
	h.unlock(node)
	if s := h.awaitStatus(guestwire.PhaseFailed, "restore a checkpoint"); s.Why.Code != codes.BootFailed {
		t.Errorf("the last status is %+v", s)
	}
}

func TestRefusedDiskIsTriedAgainAfterNews(t *testing.T) {
	refusal := custody.ErrOlderDisk
	h, _, m, node := startGate(t, func(step string) (err error) {
		if step == "disks" {
			err, refusal = refusal, nil
		}
		return err
	})
	h.unlock(node)
	h.awaitStatus(guestwire.PhaseStarting, "form secret sync db --accept-disk")
	if s := h.fullStatus(); s.Why.Code != codes.OlderDisk {
		t.Errorf("the owner sees %+v", s)
	}
	if _, err := h.openAs("n1", ownerstream.Request{Status: true}); codes.Of(err) != codes.NotAllowed {
		t.Errorf("the node as the owner: %v", err)
	}
	h.Change(func(s *appspec.Spec) { s.Grant = custody.Rewind(s.Grant, 0) })
	h.call(custody.Call{News: h.News()})
	h.waitUntil("the agent's start", func() bool { return m.steps.contains("[agent]") })
}

func TestHostGetsCodesButNoTextsAndCannotSetAnOldTime(t *testing.T) {
	h, g, m, node := startGate(t, failNever)
	h.unlock(node)
	h.waitUntil("the agent's start", func() bool { return m.steps.contains("[agent]") })
	const private = "private"
	for code, want := range map[codes.Code]codes.Code{codes.Exited: codes.Exited, codes.Held: codes.Other, private: codes.Other} {
		g.takeReport(guestwire.Status{Phase: private, Why: codes.Why{Code: code, ExitCode: 7}, Reason: private, MeshProblem: private, MeshKeyProof: private, SSHHostKey: private})
		if s := h.awaitStatus(guestwire.PhaseUnhealthy, guestwire.PublicReason(want)); s.Why != (codes.Why{Code: want}) || h.fullStatus().Reason != private {
			t.Errorf("%s: the host sees %+v", code, s)
		}
	}
	h.Must(h.conn.SetTime(time.Unix(1000, 0)))
	h.Must(h.conn.SetTime(time.Unix(grantTime, 0)))
	h.waitUntil("the later time", func() bool { return m.steps.contains(fmt.Sprint("clock ", int64(grantTime))) })
	if h.received.contains(private) || m.steps.contains("[clock 1000]") {
		t.Error("the host has got a text, or has set an old time")
	}
}

func TestOwnerOfALockedReleaseGetsOnlyTheExitCode(t *testing.T) {
	h, g, m, node := startGateIn(custodytest.New(t, run.ConfidentialLocked), failNever)
	h.unlock(node)
	h.waitUntil("the agent's start", func() bool { return m.steps.contains("[agent]") })
	const private = "private"
	for why, reason := range map[codes.Why]string{
		{Code: codes.Exited, ExitCode: 3}:      "entrypoint exited with code 3",
		{Code: codes.Killed, ExitCode: 139}:    "entrypoint was killed by signal 11",
		{Code: codes.CheckFailed, ExitCode: 5}: "its check fails",
		{Code: private, ExitCode: 5}:           "a locked guest does not give this reason",
	} {
		g.takeReport(guestwire.Status{Phase: guestwire.PhaseUnhealthy, Why: why, Reason: private, MeshProblem: private, SSHHostKey: private})
		want := g.statusForHost()
		if want.Why.ExitCode != 0 || strings.ContainsAny(want.Reason, "0123456789") {
			t.Errorf("the host sees %+v", want)
		}
		want.Reason = reason
		if why.Code == codes.Exited || why.Code == codes.Killed {
			want.Why = why
		}
		if got := h.fullStatus(); got != want || strings.Contains(fmt.Sprint(got), private) {
			t.Errorf("the owner sees %+v, want %+v", got, want)
		}
	}
}

func TestAnotherRecordedLaunchEndsTheVM(t *testing.T) {
	h, _, m, node := startGate(t, failNever)
	node.Start.Launch.Owner = custodytest.Key("n1")
	h.tryCall(custody.Call{Start: &node.Start})
	h.awaitStatus(guestwire.PhaseFailed, "another launch")
	if m.steps.contains("[layers]") {
		t.Error("the guest has opened its layers")
	}
	<-h.gone
}
