package shim

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Both limits are below the time that a client waits for the reply; see shimwire.Request.ReplyTimeout.
const (
	dialTimeout   = 10 * time.Second
	agentPatience = 15 * time.Second
)

// serve handles requests on the shim's socket until ctx ends. There is no access control beyond the
// socket's mode 0600, in a folder of mode 0700.
func (s *shim) serve(ctx context.Context, l net.Listener) {
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	var conns sync.WaitGroup
	defer conns.Wait()
	var pause time.Duration
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// The error may be temporary, such as a lack of descriptors. Keep trying, because this
			// socket is the only way to stop the VM.
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			s.log.Error("accept", "err", err, "pause", pause)
			wakeup.Sleep(ctx, pause)
			continue
		}
		pause = 0
		conns.Go(func() {
			defer panics.Contain(panics.Stream, nil)
			defer c.Close()
			line := shimwire.NewConn(c)
			stop := context.AfterFunc(ctx, func() { shimwire.AbortConn(line) })
			defer stop()
			s.handleRequest(ctx, line)
		})
	}
}

func (s *shim) handleRequest(ctx context.Context, c *shimwire.Conn) {
	var req shimwire.Request
	if err := c.ReadLine(&req); err != nil {
		return
	}
	_, waits := s.gate.State()
	leave, err := shimwire.EnterFor(ctx, &s.gate, req)
	if err != nil {
		s.sendReply(c, err)
		return
	}
	defer leave()
	if waits && c.IsAbandoned() { // its client may have asked again, and a crowd would overflow the guest's backlog
		return
	}
	switch req.Op {
	case shimwire.OpStatus:
		if req.Adopts {
			s.public.Store(&req.Public)
		}
		s.serveStatus(ctx, c)
	case shimwire.OpDial:
		s.serveRelay(c, func() (net.Conn, error) { return s.dialTCP(ctx, req.Port) }, func(client, guest net.Conn) {
			c.Marks.Store(req.Marks)
			shimwire.Relay(client, guest)
		})
	case shimwire.OpDialUDP:
		s.serveRelay(c, func() (net.Conn, error) { return s.dialUDP(req.Port) }, guestnet.RelayDatagrams)
	case shimwire.OpExec:
		s.serveRelay(c, func() (net.Conn, error) { return s.shape(s.openExec(req.Exec)) }, shimwire.RelayExec)
	case shimwire.OpStop:
		s.serveStop(ctx, c, req)
	case shimwire.OpReboot:
		s.sendReply(c, s.rebootGuest())
	case shimwire.OpAuthorize:
		s.sendReply(c, s.setSSHKeys(req.Keys))
	case shimwire.OpSecrets:
		s.sendReply(c, s.setSecrets(req.Secrets))
	case shimwire.OpMesh:
		s.serveMesh(ctx, c)
	case shimwire.OpMeshNews:
		s.serveRelay(c, s.openStatementStream, shimwire.Relay)
	case shimwire.OpCustody, shimwire.OpOwner:
		s.serveRelay(c, func() (net.Conn, error) { return s.openConfidentialStream(req.Op) }, shimwire.Relay)
	case shimwire.OpCopy:
		if s.sendReply(c, nil) {
			reply, err := s.copyVolumes(ctx, req)
			reply.Disk = req.DiskName != ""
			reply.SetError(err)
			_ = c.WriteLine(reply) // the client may be gone
		}
	case shimwire.OpGrow:
		s.sendReply(c, s.growDisks(ctx, req.Grow))
	case shimwire.OpLog:
		s.serveLog(ctx, c)
	case shimwire.OpBeginLog:
		s.sendReply(c, s.beginLog(req.Rule))
	case shimwire.OpMove:
		s.serveMove(ctx, c, req.Move)
	case shimwire.OpUsage:
		s.serveUsage(ctx, c)
	case shimwire.OpLimits:
		s.serveLimits(ctx, c)
	case shimwire.OpFence:
		s.sendReply(c, s.setFence(req.Fence))
	case shimwire.OpSleep:
		s.sendReply(c, s.setSleep(req.Sleep))
	case shimwire.OpHurry:
		s.gate.Hurry()
		s.sendReply(c, nil)
	case shimwire.OpHeadroom:
		s.sendReply(c, s.passHeadroom(req.Headroom))
	case shimwire.OpHold:
		s.setLease(req.Until)
		s.sendReply(c, nil)
	default:
		s.sendReply(c, fmt.Errorf("%w %q", shimwire.ErrUnknownOp, req.Op))
	}
}

// sendReply answers a request, and reports whether the connection stays in use.
func (s *shim) sendReply(c *shimwire.Conn, err error) bool {
	var r shimwire.Reply
	r.SetError(err)
	return c.WriteLine(r) == nil && err == nil
}

func (s *shim) serveRelay(c *shimwire.Conn, open func() (net.Conn, error), relay func(a, b net.Conn)) {
	to, err := open()
	if !s.sendReply(c, err) {
		if to != nil {
			to.Close()
		}
		return
	}
	relay(c, to)
}

func (s *shim) dialTCP(ctx context.Context, port int) (net.Conn, error) {
	s.mu.Lock()
	n := s.net
	s.mu.Unlock()
	if n == nil {
		return nil, shimwire.ErrNotRunning
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return n.DialTCP(ctx, port)
}

func (s *shim) dialUDP(port int) (net.Conn, error) {
	s.mu.Lock()
	n := s.net
	s.mu.Unlock()
	if n == nil {
		return nil, shimwire.ErrNotRunning
	}
	return n.DialUDP(port)
}

func (s *shim) connectedAgent() (*guestwire.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.agent == nil {
		return nil, errors.New("the guest's agent is not running yet")
	}
	return s.agent, nil
}

// awaitAgent is connectedAgent for a guest that may be between two sessions: it has just arrived with
// its memory, or its init replaces the agent.
func (s *shim) awaitAgent() (*guestwire.Conn, error) {
	s.mu.Lock()
	isBetween := s.agent == nil && (s.arrival != nil || !s.status.AgentAt.IsZero())
	if isBetween && s.agentReturned == nil {
		s.agentReturned = make(chan struct{})
	}
	returned := s.agentReturned
	s.mu.Unlock()
	if isBetween {
		select {
		case <-returned:
		case <-s.ended:
		case <-time.After(agentPatience):
		}
	}
	return s.connectedAgent()
}

func (s *shim) openExec(req *guestwire.ExecRequest) (net.Conn, error) {
	if req == nil {
		return nil, errors.New("exec: no command")
	}
	agent, err := s.awaitAgent()
	if err != nil {
		return nil, err
	}
	return agent.Exec(*req)
}

func (s *shim) setSSHKeys(keys []string) error {
	s.mu.Lock()
	s.keys = keys // also for the next boot
	s.mu.Unlock()
	agent, err := s.connectedAgent()
	if err != nil {
		return nil // the agent gets them when it connects
	}
	return agent.Authorize(keys)
}

func (s *shim) rebootGuest() error {
	agent, err := s.awaitAgent()
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.rebooted = true
	s.mu.Unlock()
	grace, _ := s.spec.StopTimes()
	return agent.Power(guestwire.Power{Reboot: true, GraceSeconds: int(grace.Seconds())})
}

// serveStop requests a stop, and keeps the connection open until the VM has ended.
func (s *shim) serveStop(ctx context.Context, c *shimwire.Conn, req shimwire.Request) {
	var copied <-chan shimwire.Reply
	if req.Mark != "" {
		copied = s.requestFinalCopy(req)
	}
	s.requestStop(req.Force)
	if req.Force {
		s.killQEMU()
	}
	if !s.sendReply(c, nil) {
		return
	}
	select {
	case reply := <-copied:
		_ = c.WriteLine(reply) // the Manager may be gone
	case <-s.ended:
		return
	case <-ctx.Done():
		return
	}
	wakeup.Wait(ctx, s.ended)
}

// serveStatus sends the current status and each change. A slow reader skips to the latest status.
func (s *shim) serveStatus(ctx context.Context, c *shimwire.Conn) {
	wake := make(chan struct{}, 1)
	s.mu.Lock()
	s.watchers[wake] = struct{}{}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.watchers, wake)
		s.mu.Unlock()
	}()
	if !s.sendReply(c, nil) {
		return
	}
	for {
		if err := c.WriteLine(s.currentStatus()); err != nil {
			return
		}
		select {
		case <-wake:
		case <-s.ended:
			// The final status was set before ended was closed.
			_ = c.WriteLine(s.currentStatus())
			return
		case <-ctx.Done():
			return
		}
	}
}
