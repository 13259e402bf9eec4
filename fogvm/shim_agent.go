package fogvm

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/p2p/panics"
)

// successorTime is how long a guest with systemd may take to replace an agent that died.
const successorTime = time.Minute

// talk follows the guest's agent, and its successors, until ctx ends.
func (s *shim) talk(ctx context.Context, port net.Conn) {
	defer panics.Contain(panics.Guest, nil) // the machine runs on, as one that is silent
	defer context.AfterFunc(ctx, func() { port.Close() })()
	silence := time.AfterFunc(3*guest.StatusInterval, s.agentSilent)
	defer silence.Stop()
	channel := guest.NewChannel(port)
	pace := time.NewTicker(time.Second) // of sessions, which cost the guest nothing
	defer pace.Stop()
	for {
		if err := s.runSession(ctx, channel, silence); err != nil && ctx.Err() == nil {
			s.log.Warn("agent channel ended", "error", err)
		}
		if err := channel.AwaitAgent(successorTime); err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				s.log.Warn("the guest has started no other agent", "within", successorTime)
			}
			break
		}
		<-pace.C
	}
	port.Close()
	<-ctx.Done() // a guest that broke its channel may run on, and is silent
}

// runSession connects to one agent, configures it and follows its reports.
func (s *shim) runSession(ctx context.Context, channel *guest.Channel, silence *time.Timer) error {
	conn, err := channel.Connect(ctx)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.agent = conn
	cfg := s.spec.VM.Guest
	cfg.SSHKeys = s.keys
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.agent = nil
	}()
	return s.follow(ctx, conn, cfg, silence)
}

// wake tells a machine that goes on from a template what is different now.
func (s *shim) wake(ctx context.Context, m *machine) error {
	if m.from == nil {
		return nil
	}
	select {
	case <-m.began: // a fenced one may wait long, and is told the time of then
	case <-ctx.Done():
		return nil
	}
	disks := len(s.spec.VM.Lowers) + 1
	if s.spec.VM.VolumeBytes > 0 {
		disks++
	}
	w := guest.Wake{Time: time.Now().UnixNano(), Seed: make([]byte, 32), Disks: disks, Init: s.spec.VM.Guest.Init}
	if _, err := rand.Read(w.Seed); err != nil {
		return err
	}
	line, err := w.Line()
	if err == nil {
		_, err = m.agent.Write(line)
	}
	return err
}

// follow configures the guest and passes its reports on until the channel,
// which it closes, or ctx ends.
func (s *shim) follow(ctx context.Context, conn *guest.Conn, cfg guest.Config, silence *time.Timer) error {
	var parts sync.WaitGroup
	defer parts.Wait()
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	before := s.snapshot()
	if before.AgentAt.IsZero() {
		s.update(func(st *Status) { st.AgentAt = time.Now() })
	}
	s.log.Info("agent up", "kernel", conn.Info().Kernel, "guest_uptime_ms", conn.Info().UptimeMillis)
	if !s.awaitSecrets(ctx) {
		return nil
	}
	if err := errors.Join(conn.SetTime(time.Now()), s.sendSecrets(conn), conn.Configure(cfg)); err != nil {
		return fmt.Errorf("configure guest: %w", err)
	}
	if where := s.mesh.located(); len(where) > 0 {
		if err := conn.Locate(where); err != nil {
			return err
		}
	}
	parts.Go(func() { s.copyLogs(ctx, conn) })
	parts.Go(func() { s.minuteByMinute(ctx, conn) })
	return conn.Run(ctx, func(g guest.Status, refused error) {
		silence.Reset(3 * guest.StatusInterval)
		if refused != nil {
			s.log.Warn("the guest's report is not believed", "error", refused)
		}
		// A successor has the same keys, and reports before it has read them.
		g.SSHHostKey, g.MeshKey = cmp.Or(g.SSHHostKey, before.SSHHostKey), cmp.Or(g.MeshKey, before.MeshKey)
		s.onGuest(g)
	})
}

// agentSilent marks a guest whose agent has stopped reporting: hung, or starved
// of CPU. Its next report puts it right.
func (s *shim) agentSilent() {
	s.update(func(st *Status) {
		if st.Phase == Running {
			st.Phase, st.Ready, st.Reason = Unhealthy, false, fmt.Sprintf("the guest's agent has been silent for %s", 3*guest.StatusInterval)
		}
	})
}

func (s *shim) copyLogs(ctx context.Context, conn *guest.Conn) {
	defer panics.Contain(panics.Guest, nil)
	stream, err := conn.Logs()
	if err != nil {
		s.log.Warn("logs", "error", err)
		return
	}
	stop := context.AfterFunc(ctx, func() { stream.Close() })
	defer stop()
	if _, err := io.Copy(s.app, stream); err != nil && ctx.Err() == nil {
		s.log.Warn("logs", "error", err)
	}
}

// minuteByMinute keeps the guest's clock: it may have slept with the host.
func (s *shim) minuteByMinute(ctx context.Context, conn *guest.Conn) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if err := conn.SetTime(time.Now()); err != nil {
				if ctx.Err() == nil {
					s.log.Warn("the guest's clock is not kept any more", "error", err)
				}
				return
			}
		}
	}
}

// onGuest turns the agent's report into the VM's status.
func (s *shim) onGuest(g guest.Status) {
	s.update(func(st *Status) {
		st.SSHHostKey, st.MeshKey, st.MeshProblem, st.Restarts = g.SSHHostKey, g.MeshKey, g.MeshProblem, g.Restarts
		st.Disk, st.Volumes = g.Disk, g.Volumes
		if st.Phase == Stopping {
			return
		}
		st.Reason, st.Ready = g.Reason, g.Phase == guest.PhaseReady
		switch g.Phase {
		case guest.PhaseStarting:
			st.Phase = Launching
		case guest.PhaseReady:
			st.Phase = Running
			if st.ReadyAt.IsZero() {
				st.ReadyAt = time.Now()
			}
		case guest.PhaseUnhealthy:
			st.Phase = Unhealthy
		case guest.PhaseFailed:
			st.Phase = Failed
		case guest.PhaseStopping:
			st.Phase = Stopping
		}
	})
}
