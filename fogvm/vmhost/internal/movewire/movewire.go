// Package movewire has the steps of a live move between a Manager and a shim, and the shim's end of them.
package movewire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// The values of shimwire.Request.Move. After the reply to shimwire.OpMove, the connection is a livemove.Stream. A shim
// outlives an upgrade of formd, so these never change.
const (
	// StepSend: the shim sends its machine. After a message it sends the memory. After another one it
	// freezes the VM, and sends a livemove.Frozen. If the connection ends earlier, the VM runs on.
	StepSend = "send"
	// StepReceive: the shim sends its machine, receives the memory, and confirms that. The rest is like
	// StepThaw. If the connection ends earlier, the VM ends.
	StepReceive = "receive"
	// StepThaw: the shim receives a thaw, and confirms that the VM runs.
	StepThaw = "thaw"
	// StepDiscard: the shim confirms that its frozen VM will never run again, and ends.
	StepDiscard = "discard"
	// StepState: the shim tells whether its VM is frozen.
	StepState = "state"
)

// MachinePattern keeps another node from adding options to QEMU's command line.
var MachinePattern = regexp.MustCompile(`^(pc-q35|virt)-[a-z0-9.-]{1,20}$`)

// Thaw lets a frozen VM, or one that has arrived, run.
type Thaw struct {
	Rule  copyrules.Rule  `json:"rule"`
	Guest json.RawMessage `json:"guest,omitempty"` // livemove.Frozen.Guest; only after an arrival
}

// VM is a VM as its shim, or the fake driver, moves it.
type VM interface {
	// DescribeMachine fails if the VM cannot move.
	DescribeMachine(context.Context) (vmspec.Machine, error)
	// SaveMemory leaves the VM paused.
	SaveMemory(context.Context, *livemove.Stream) error
	LoadMemory(context.Context, *livemove.Stream) error
	// DescribeGuest follows SaveMemory, and leaves the Position to the caller.
	DescribeGuest() (livemove.Frozen, error)
	// AdoptRunDir makes a VM that has arrived the one of its replica's run directory.
	AdoptRunDir(copyrules.Rule) error
	// Resume lets the VM run after SaveMemory, even a failed one, or after LoadMemory.
	Resume(guest json.RawMessage) error
	// Abandon ends the VM at once, without waiting for its end.
	Abandon(why string)
}

// Server is the shim's end of shimwire.OpMove. The VM runs only while its disks have a log.
type Server struct {
	vm    VM
	disks *logged.Disks
	Turn  chan struct{} // has a value while a request runs

	arrives bool // under turn: the VM has yet to get its memory
	isGone  bool // under turn: the VM must never run again
	current atomic.Pointer[context.CancelFunc]
}

func NewServer(vm VM, disks *logged.Disks) *Server {
	return &Server{vm: vm, disks: disks, Turn: make(chan struct{}, 1), arrives: disks.Log() == nil}
}

func (s *Server) Serve(ctx context.Context, step string, conn io.ReadWriteCloser) {
	s.Turn <- struct{}{}
	defer func() { <-s.Turn }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.current.Store(&cancel)
	c := livemove.NewStream(conn, 0)
	defer context.AfterFunc(ctx, c.Close)()
	var err error
	switch isFrozen := s.disks.IsDetached(); {
	case step == StepState:
		err = c.Send(isFrozen)
	case s.isGone:
		err = errors.New("the VM is ending")
	case step == StepSend && !isFrozen:
		err = s.send(ctx, c)
	case step == StepReceive && s.arrives:
		if err = s.receive(ctx, c); err != nil && s.disks.IsDetached() {
			s.abandon("the VM did not arrive: " + err.Error())
		}
	case step == StepThaw && isFrozen && !s.arrives:
		err = s.thaw(c)
	case step == StepDiscard && isFrozen:
		s.abandon("the VM has moved to another node")
		err = c.Send(nil)
	default:
		err = fmt.Errorf("the VM is in no state for the step %q of a move", step)
	}
	if err != nil {
		c.Fail(err)
	}
}

func (s *Server) abandon(why string) {
	s.isGone = true
	s.vm.Abandon(why)
}

// End interrupts a move because the VM stops. It reports whether the guest can still shut down. A nil
// Server has no move.
func (s *Server) End() (runs bool) {
	if s == nil {
		return true
	}
	if cancel := s.current.Load(); cancel != nil {
		(*cancel)()
	}
	s.Turn <- struct{}{}
	defer func() { <-s.Turn }()
	s.isGone = true
	return !s.disks.IsDetached()
}

func (s *Server) sendMachine(ctx context.Context, c *livemove.Stream) error {
	m, err := s.vm.DescribeMachine(ctx)
	if err != nil {
		return err
	}
	m.Disks = s.disks.Sizes()
	return c.Send(m)
}

func (s *Server) send(ctx context.Context, c *livemove.Stream) (err error) {
	if err := s.sendMachine(ctx, c); err != nil {
		return err
	}
	if err := c.Receive(nil); err != nil {
		return err
	}
	var frozen livemove.Frozen
	if err = s.vm.SaveMemory(ctx, c); err == nil {
		err = c.EndMemory()
	}
	if err == nil {
		frozen, err = s.vm.DescribeGuest()
	}
	if err == nil {
		err = c.Receive(nil)
	}
	if err != nil {
		if failure := s.vm.Resume(nil); failure != nil {
			s.abandon("the VM did not resume after a failed move: " + failure.Error())
		}
		return err
	}
	if frozen.Position, err = s.disks.Detach(); err != nil {
		s.abandon("the log of the VM's disks did not close: " + err.Error())
		return err
	}
	return c.Send(frozen)
}

func (s *Server) receive(ctx context.Context, c *livemove.Stream) error {
	if err := s.sendMachine(ctx, c); err != nil {
		return err
	}
	if err := s.vm.LoadMemory(ctx, c); err != nil {
		return err
	}
	if err := c.Send(nil); err != nil {
		return err
	}
	return s.thaw(c)
}

func (s *Server) thaw(c *livemove.Stream) error {
	var t Thaw
	err := c.Receive(&t)
	if err != nil {
		return err
	}
	if s.arrives {
		err = s.vm.AdoptRunDir(t.Rule)
	}
	if err == nil {
		err = s.disks.Attach(t.Rule)
	}
	s.arrives = false
	if err == nil {
		err = s.vm.Resume(t.Guest)
	}
	if err != nil {
		s.abandon("the VM did not resume after its move: " + err.Error())
		return err
	}
	return c.Send(nil)
}

// Patience limits the wait for a shim at each step of a move.
const Patience = 15 * time.Second
