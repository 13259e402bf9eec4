package shim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// shimArrival is the state of a shim until the first QEMU of an vmspec.Arrival ends.
type shimArrival struct {
	started chan struct{} // closed when QEMU has started
	resumed chan struct{} // closed when guest is set, and the VM runs
	guest   guestHandover
	onAsked func() // the Manager has connected
}

// arrivalTimeout is how long a shim waits for the Manager that has started it.
const arrivalTimeout = 2 * movewire.Patience

func (s *shim) prepareArrival() {
	forgotten := time.AfterFunc(arrivalTimeout, func() { s.requestStop(true) })
	s.arrival = &shimArrival{started: make(chan struct{}), resumed: make(chan struct{}), onAsked: sync.OnceFunc(func() { forgotten.Stop() })}
}

// awaitsArrival reports whether the VM has yet to run for the first time after its arrival.
func (s *shim) awaitsArrival() bool { return s.arrival != nil && !wakeup.IsClosed(s.arrival.resumed) }

// bootSpec returns the definition for the next QEMU.
func (s *shim) bootSpec() vmspec.Spec {
	spec := s.spec
	if g := s.saved.Load(); g != nil {
		spec.Arrival = &vmspec.Arrival{Machine: g.machine}
	} else if !s.awaitsArrival() {
		spec.Arrival = nil
	}
	return spec
}

// followArrivedGuest is the part of bootOnce that talks to the agent of a guest that arrives.
func (s *shim) followArrivedGuest(ctx context.Context, m *qemuProcess) {
	close(s.arrival.started)
	if wakeup.Wait(ctx, s.arrival.resumed) {
		s.followMovedAgent(ctx, m.agent, s.arrival.guest)
	}
}

func (s *shim) serveMove(ctx context.Context, c *shimwire.Conn, step string) {
	if s.moves == nil {
		s.sendReply(c, errors.New("the VM's disks have no log"))
	} else if s.sendReply(c, nil) {
		if step == movewire.StepSend {
			leave, err := s.gate.Enter(ctx, sleep.Chore, "a move")
			if err != nil {
				s.log.Warn("cannot move the VM", "err", err)
				return
			}
			defer leave()
		}
		s.moves.Serve(ctx, step, c)
	}
}

// movingShim is the VM of a shim. Its Server orders all calls.
type movingShim struct {
	*shim
	m *qemuProcess // of the last DescribeMachine
}

func (s *movingShim) DescribeMachine(ctx context.Context) (vmspec.Machine, error) {
	if s.awaitsArrival() {
		s.arrival.onAsked()
		if !wakeup.Wait(ctx, s.arrival.started) {
			return vmspec.Machine{}, ctx.Err()
		}
	} else if !s.currentStatus().Ready {
		return vmspec.Machine{}, livemove.Impossible.Because("its VM is not ready")
	}
	s.mu.Lock()
	s.m = s.qemu
	accel := s.status.Accel
	s.mu.Unlock()
	if s.m == nil {
		return vmspec.Machine{}, shimwire.ErrNotRunning
	}
	m, err := s.m.describeMachine(ctx, accel)
	m.CounterKHz, m.Processor = s.spec.CounterKHz, m.Processor+s.spec.HostCore
	return m, err
}

func (s *movingShim) SaveMemory(ctx context.Context, to *livemove.Stream) error {
	s.log.Info("the VM's memory is being sent")
	return s.m.saveMemory(ctx, to, s.spec.VM.MemoryBytes)
}

func (s *movingShim) LoadMemory(ctx context.Context, from *livemove.Stream) error {
	return s.m.loadMemory(ctx, from)
}

func (s *movingShim) DescribeGuest() (frozen livemove.Frozen, err error) {
	s.setAway(true)
	h, err := s.handOverGuest()
	if err == nil {
		frozen.Guest, err = json.Marshal(h)
	}
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	frozen.PausedAt = s.m.stoppedAt
	return frozen, err
}

func (s *movingShim) Resume(guest json.RawMessage) error {
	arrives := s.awaitsArrival()
	if arrives {
		if err := json.Unmarshal(guest, &s.arrival.guest); err != nil {
			return fmt.Errorf("the description of the guest: %w", err)
		}
		s.egress.Remember(s.arrival.guest.Lookups...)
		s.storedOutput.Store(s.arrival.guest.StoredOutput)
	}
	if err := s.m.resumeAfterMove(); err != nil {
		return err
	}
	s.setAway(false)
	s.log.Info("the VM runs after a move", "arrived", arrives)
	if arrives {
		close(s.arrival.resumed)
	}
	return nil
}

func (s *movingShim) Abandon(why string) {
	s.log.Info("ending the VM", "reason", why)
	s.requestStop(true)
}

func (s *movingShim) AdoptRunDir(copyrules.Rule) error {
	return s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskAdoptRunDir})
}

// guestHandover is what the target of a live move must know about the running guest.
type guestHandover struct {
	Marks         guestwire.Marks `json:"marks"`
	StartedAt     time.Time       `json:"started_at"`
	ReadyAt       time.Time       `json:"ready_at"`
	StartedBeside bool            `json:"started_beside,omitempty"`
	// Connections end in the source's user-mode network, so the target resets them.
	Connections []guestnet.Connection `json:"connections,omitempty"`
	Lookups     []guestnet.Lookup     `json:"lookups,omitempty"`
	// StoredOutput is how many bytes of the guest's stream of logs the source has in its files.
	StoredOutput int64 `json:"stored_output,omitempty"`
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
		return guestHandover{}, errors.New("the guest's agent has sent no valid mark for another host")
	}
	return guestHandover{marks, st.StartedAt, st.ReadyAt, st.StartedBeside, network.Connections(), s.egress.Lookups(), s.storedOutput.Load()}, nil
}

// followMovedAgent is followAgents for a guest that has just resumed from another shim's memory.
func (s *shim) followMovedAgent(ctx context.Context, port net.Conn, h guestHandover) {
	s.updateStatus(func(st *vmspec.Status) {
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
