package shim

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// agentRestartTimeout is how long a guest with systemd may take to replace an agent that died.
const agentRestartTimeout = time.Minute

// followAgents runs a session with the guest's agent, and with each replacement, until ctx ends.
func (s *shim) followAgents(ctx context.Context, port net.Conn) {
	s.followChannel(ctx, port, nil)
}

// followChannel is followAgents. If begin is not nil, it prepares the channel for the first session.
func (s *shim) followChannel(ctx context.Context, port net.Conn, begin func(*guestwire.Channel) error) {
	defer panics.Contain(panics.Guest, nil) // the VM keeps running, and counts as silent
	defer context.AfterFunc(ctx, func() { port.Close() })()
	silence := time.AfterFunc(3*guestwire.StatusInterval, s.onAgentSilent)
	defer silence.Stop()
	channel := guestwire.NewChannel(port)
	if begin != nil {
		if err := begin(channel); err != nil && ctx.Err() == nil {
			s.log.Warn("cannot take the agent's channel over", "err", err)
			port.Close()
		}
	}
	pace := time.NewTicker(time.Second) // limits the rate of sessions, which cost the guest nothing
	defer pace.Stop()
	for {
		err := s.runSession(ctx, channel, silence)
		wakeup.Send(s.sessionEnded)
		if ctx.Err() != nil {
			break
		}
		if err != nil && s.saved.Load() == nil { // a sleep ends it too
			s.log.Warn("agent channel ended", "err", err)
		}
		if err := channel.AwaitAgent(agentRestartTimeout); err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				s.log.Warn("the guest did not restart its agent", "within", agentRestartTimeout)
			}
			break
		}
		<-pace.C
	}
	port.Close()
	<-ctx.Done() // a guest that broke its channel may keep running, and counts as silent
}

// runSession connects to one agent, configures it and follows its reports.
func (s *shim) runSession(ctx context.Context, channel *guestwire.Channel, silence *time.Timer) error {
	conn, err := channel.Connect(ctx)
	if err != nil {
		return err
	}
	s.setAgent(conn)
	defer s.setAgent(nil)
	s.mu.Lock()
	cfg := s.spec.VM.Guest
	cfg.SSHKeys, cfg.SyncsOften = s.keys, s.spec.VM.Copied || s.spec.VM.BorrowedBytes > 0
	if cfg.Mesh != nil && s.status.StartedBeside {
		cfg.Mesh = new(*cfg.Mesh)
		cfg.Mesh.Beside = true
	}
	s.mu.Unlock()
	return s.configureAndFollow(ctx, conn, cfg, silence)
}

func (s *shim) setAgent(conn *guestwire.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.agent = conn; conn != nil && s.agentReturned != nil {
		close(s.agentReturned)
		s.agentReturned = nil
	}
}

// wakeFromTemplate sends the time, a random seed and its setup to a guest that resumes a template.
func (s *shim) wakeFromTemplate(ctx context.Context, m *qemuProcess) error {
	if m.from == nil {
		return nil
	}
	if !wakeup.Wait(ctx, m.resumed) { // a leased VM may wait long, and needs the time at which it resumes
		return nil
	}
	disks := len(s.spec.VM.Lowers) + 1
	if s.spec.VM.VolumeBytes > 0 {
		disks++
	}
	w := guestwire.Wake{Time: time.Now().UnixNano(), Seed: make([]byte, 32), Disks: disks, Init: s.spec.VM.Guest.Init}
	if _, err := rand.Read(w.Seed); err != nil {
		return err
	}
	line, err := w.Line()
	if err == nil {
		_, err = m.agent.Write(line)
	}
	return err
}

// configureAndFollow handles the guest's reports until conn or ctx ends. It closes conn.
func (s *shim) configureAndFollow(ctx context.Context, conn *guestwire.Conn, cfg guestwire.Config, silence *time.Timer) error {
	var parts sync.WaitGroup
	defer parts.Wait()
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	before := s.currentStatus()
	if before.AgentAt.IsZero() {
		if err := s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskReportGoodBoot}); err != nil {
			s.log.Warn("cannot report that the guest has booted", "err", err)
		}
	}
	s.updateStatus(func(st *vmspec.Status) {
		st.AgentAt = cmp.Or(st.AgentAt, time.Now())
	})
	s.log.Info("agent up", "kernel", conn.Info().Kernel, "guest_uptime_ms", conn.Info().UptimeMillis)
	var err error
	switch {
	case s.spec.VM.Confidential != nil:
		err = greetConfidentialGuest(conn, cfg)
	case conn.Info().Configured:
		err = s.updateMovedGuest(conn, cfg)
	case s.awaitSecrets(ctx):
		err = errors.Join(conn.SetTime(time.Now()), s.sendSecrets(conn), conn.Configure(cfg))
	default:
		return nil
	}
	if err != nil {
		return fmt.Errorf("configure guest: %w", err)
	}
	if where := s.mesh.Locations(); len(where) > 0 {
		if err := conn.Locate(where); err != nil {
			return err
		}
	}
	if s.spec.VM.Confidential == nil {
		parts.Go(func() { s.copyLogs(ctx, conn) })
	}
	parts.Go(func() { s.syncClock(ctx, conn) })
	return conn.Run(ctx, func(g guestwire.Status, refused error) {
		silence.Reset(3 * guestwire.StatusInterval)
		if refused != nil {
			s.log.Warn("rejected the guest's report", "err", refused)
		}
		// A replacement agent has the same keys, but reports before it has read them.
		g.SSHHostKey, g.MeshKey = cmp.Or(g.SSHHostKey, before.SSHHostKey), cmp.Or(g.MeshKey, before.MeshKey)
		s.applyGuestStatus(g)
		s.passDiskVerdict(g)
	})
}

// onAgentSilent marks a guest as unhealthy when its agent stops reporting, because it hangs or gets
// no CPU. The next report clears the mark.
func (s *shim) onAgentSilent() {
	if _, isClosed := s.gate.State(); isClosed {
		return // a large memory takes long to save
	}
	s.updateStatus(func(st *vmspec.Status) {
		if st.Phase == vmspec.Running || st.Phase == vmspec.Launching && !st.ReadyAt.IsZero() { // the latter after a live move
			st.Phase, st.Ready = vmspec.Unhealthy, false
			st.SetReason(codes.AgentSilent, fmt.Sprintf("the guest's agent has been silent for %s", 3*guestwire.StatusInterval))
		}
	})
}

func (s *shim) copyLogs(ctx context.Context, conn *guestwire.Conn) {
	defer panics.Contain(panics.Guest, nil)
	stream, err := conn.LogsAfter(s.storedOutput.Swap(0))
	if err != nil {
		s.log.Warn("logs", "err", err)
		return
	}
	stop := context.AfterFunc(ctx, func() { stream.Close() })
	defer stop()
	if _, err := io.Copy(&lineCounter{to: s.app, complete: &s.storedOutput}, stream); err != nil && ctx.Err() == nil {
		s.log.Warn("logs", "err", err)
	}
}

// lineCounter counts the bytes that it has passed on, up to the last line break. So the guest's next host
// gets an unfinished line as a whole.
type lineCounter struct {
	to       io.Writer
	written  int64
	complete *atomic.Int64
}

func (c *lineCounter) Write(p []byte) (int, error) {
	n, err := c.to.Write(p)
	if end := bytes.LastIndexByte(p[:n], '\n'); end >= 0 {
		c.complete.Store(c.written + int64(end) + 1)
	}
	c.written += int64(n)
	return n, err
}

// syncClock sets the guest's clock every minute, because the host may have been suspended.
func (s *shim) syncClock(ctx context.Context, conn *guestwire.Conn) {
	for range wakeup.Every(ctx, time.Minute) {
		if err := conn.SetTime(time.Now()); err != nil {
			if ctx.Err() == nil {
				s.log.Warn("cannot set the guest's clock; giving up", "err", err)
			}
			return
		}
	}
}

func (s *shim) applyGuestStatus(g guestwire.Status) {
	if g.Overdue {
		grace, _ := s.spec.StopTimes()
		s.noteOverdue(grace)
	}
	s.updateStatus(func(st *vmspec.Status) {
		st.SSHHostKey, st.MeshKey, st.MeshProblem, st.Restarts = g.SSHHostKey, g.MeshKey, g.MeshProblem, g.Restarts
		st.Disk, st.Volumes, st.MeshFollows, st.MeshKeyProof, s.lastReport = g.Disk, g.Volumes, g.MeshFollows, g.MeshKeyProof, g
		st.UnsyncedSeconds, st.MeshTakesLarge = g.UnsyncedSeconds, g.MeshKey != ""
		st.Written, st.HasWrittenAll = g.Written, g.HasWrittenAll
		if st.Phase == vmspec.Stopping {
			return
		}
		st.Why, st.Reason, st.Ready = g.Why, g.Reason, g.Phase == guestwire.PhaseReady
		switch g.Phase {
		case guestwire.PhaseStarting:
			st.Phase = vmspec.Launching
		case guestwire.PhaseReady:
			st.Phase = vmspec.Running
			if st.ReadyAt.IsZero() {
				st.ReadyAt = time.Now()
			}
		case guestwire.PhaseUnhealthy:
			st.Phase = vmspec.Unhealthy
		case guestwire.PhaseFailed:
			st.Phase = vmspec.Failed
		case guestwire.PhaseStopping:
			st.Phase = vmspec.Stopping
		}
	})
}
