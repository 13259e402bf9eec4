package fogvm

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// guestHandover is what the target of a live move must know about the running guest.
type guestHandover struct {
	Marks         guestwire.Marks `json:"marks"`
	StartedAt     time.Time       `json:"started_at"`
	ReadyAt       time.Time       `json:"ready_at"`
	StartedBeside bool            `json:"started_beside,omitempty"`
	// Connections end in the source's user-mode network, so the target resets them.
	Connections []guestnet.Connection `json:"connections,omitempty"`
}

// handOverGuest describes the guest for another shim. It changes nothing.
func (s *shim) handOverGuest() (guestHandover, error) {
	s.mu.Lock()
	agent, network, st := s.agent, s.net, s.status
	s.mu.Unlock()
	if agent == nil || network == nil {
		return guestHandover{}, errors.New("the guest's agent is not running")
	}
	marks := agent.Info().Marks()
	if !marks.IsValid() {
		return guestHandover{}, errors.New("the guest's agent is too old for a live move")
	}
	return guestHandover{marks, st.StartedAt, st.ReadyAt, st.StartedBeside, network.Connections()}, nil
}

// followMovedAgent is followAgents for a guest that has just resumed from another shim's memory.
func (s *shim) followMovedAgent(ctx context.Context, port net.Conn, h guestHandover) {
	s.updateStatus(func(st *Status) {
		st.AgentAt, st.StartedAt, st.ReadyAt, st.StartedBeside = time.Now(), h.StartedAt, h.ReadyAt, h.StartedBeside
	})
	s.followChannel(ctx, port, func(c *guestwire.Channel) error {
		if err := c.TakeOver(h.Marks); err != nil {
			return err
		}
		s.mu.Lock()
		network := s.net
		s.mu.Unlock()
		if network == nil {
			return nil // QEMU has ended
		}
		if err := network.Reset(h.Connections); err != nil {
			s.log.Warn("cannot reset the guest's connections through its former host", "err", err)
		}
		return nil
	})
}

// updateMovedGuest sends a running guest what this host knows. The guest keeps its secrets until this
// shim has received any.
func (s *shim) updateMovedGuest(conn *guestwire.Conn, cfg guestwire.Config) error {
	s.mu.Lock()
	keys, hasSecrets := append([]string{}, s.keys...), s.secrets != nil
	s.mu.Unlock()
	err := errors.Join(conn.SetTime(time.Now()), conn.Configure(cfg), conn.Authorize(keys))
	if hasSecrets {
		err = errors.Join(err, s.sendSecrets(conn))
	}
	return err
}
