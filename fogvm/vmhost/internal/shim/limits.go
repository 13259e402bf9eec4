package shim

import (
	"context"
	"net"

	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/wakeup"
)

func (s *shim) passHeadroom(bytes int64) error {
	agent, err := s.connectedAgent()
	if err != nil || s.spec.VM.Confidential != nil {
		return err
	}
	return agent.SetHeadroom(bytes)
}

// enforceLimits works for one boot, until ctx ends.
func (s *shim) enforceLimits(ctx context.Context, network limits.Network, m *qemuProcess) {
	if wakeup.Wait(ctx, m.monitorReady) {
		s.limiter.Enforce(ctx, network, m.qmp.Query, s.log)
	}
}

// shape counts a stream of the agent's channel for the guest's speeds. An owner could otherwise fill the
// host's link with a command's output.
func (s *shim) shape(stream net.Conn, err error) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || s.net == nil {
		return stream, err
	}
	return s.net.Shape(stream), nil
}

func (s *shim) serveLimits(ctx context.Context, c *shimwire.Conn) {
	if s.sendReply(c, nil) {
		s.limiter.Serve(ctx, c)
	}
}
