package vmhost

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
)

// The values of shimwire.Request.Move. After the reply to shimwire.OpMove, the connection is a livemove.Stream. A shim
// outlives an upgrade of formd, so these never change.
const (
	// moveSend: the shim sends its machine. After a message it sends the memory. After another one it
	// freezes the VM, and sends a livemove.Frozen. If the connection ends earlier, the VM runs on.
	moveSend = "send"
	// moveReceive: the shim sends its machine, receives the memory, and confirms that. The rest is like
	// moveThaw. If the connection ends earlier, the VM ends.
	moveReceive = "receive"
	// moveThaw: the shim receives a thaw, and confirms that the VM runs.
	moveThaw = "thaw"
	// moveDiscard: the shim confirms that its frozen VM will never run again, and ends.
	moveDiscard = "discard"
	// moveState: the shim tells whether its VM is frozen.
	moveState = "state"
)

// machinePattern keeps another node from adding options to QEMU's command line.
var machinePattern = regexp.MustCompile(`^(pc-q35|virt)-[a-z0-9.-]{1,20}$`)

// thaw lets a frozen VM, or one that has arrived, run.
type thaw struct {
	Rule  copyrules.Rule  `json:"rule"`
	Guest json.RawMessage `json:"guest,omitempty"` // livemove.Frozen.Guest; only after an arrival
}

// movingVM is a VM as its shim, or the fake driver, moves it.
type movingVM interface {
	// describeMachine fails if the VM cannot move.
	describeMachine(context.Context) (vmspec.Machine, error)
	// saveMemory leaves the VM paused.
	saveMemory(context.Context, *livemove.Stream) error
	loadMemory(context.Context, *livemove.Stream) error
	// describeGuest follows saveMemory, and leaves the Position to the caller.
	describeGuest() (livemove.Frozen, error)
	// adoptRunDir makes a VM that has arrived the one of its replica's run directory.
	adoptRunDir(copyrules.Rule) error
	// resume lets the VM run after saveMemory, even a failed one, or after loadMemory.
	resume(guest json.RawMessage) error
	// abandon ends the VM at once, without waiting for its end.
	abandon(why string)
}

// moveServer is the shim's end of shimwire.OpMove. The VM runs only while its disks have a log.
type moveServer struct {
	vm    movingVM
	disks *logged.Disks
	turn  chan struct{} // has a value while a request runs

	arrives bool // under turn: the VM has yet to get its memory
	isGone  bool // under turn: the VM must never run again
	current atomic.Pointer[context.CancelFunc]
}

func newMoveServer(vm movingVM, disks *logged.Disks) *moveServer {
	return &moveServer{vm: vm, disks: disks, turn: make(chan struct{}, 1), arrives: disks.Log() == nil}
}

func (s *moveServer) serve(ctx context.Context, step string, conn io.ReadWriteCloser) {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.current.Store(&cancel)
	c := livemove.NewStream(conn, 0)
	defer context.AfterFunc(ctx, c.Close)()
	var err error
	switch isFrozen := s.disks.IsDetached(); {
	case step == moveState:
		err = c.Send(isFrozen)
	case s.isGone:
		err = errors.New("the VM is ending")
	case step == moveSend && !isFrozen:
		err = s.send(ctx, c)
	case step == moveReceive && s.arrives:
		if err = s.receive(ctx, c); err != nil && s.disks.IsDetached() {
			s.abandon("the VM did not arrive: " + err.Error())
		}
	case step == moveThaw && isFrozen && !s.arrives:
		err = s.thaw(c)
	case step == moveDiscard && isFrozen:
		s.abandon("the VM has moved to another node")
		err = c.Send(nil)
	default:
		err = fmt.Errorf("the VM is in no state for the step %q of a move", step)
	}
	if err != nil {
		c.Fail(err)
	}
}

func (s *moveServer) abandon(why string) {
	s.isGone = true
	s.vm.abandon(why)
}

// end interrupts a move because the VM stops. It reports whether the guest can still shut down. A nil
// moveServer has no move.
func (s *moveServer) end() (runs bool) {
	if s == nil {
		return true
	}
	if cancel := s.current.Load(); cancel != nil {
		(*cancel)()
	}
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	s.isGone = true
	return !s.disks.IsDetached()
}

func (s *moveServer) sendMachine(ctx context.Context, c *livemove.Stream) error {
	m, err := s.vm.describeMachine(ctx)
	if err != nil {
		return err
	}
	m.Disks = s.disks.Sizes()
	return c.Send(m)
}

func (s *moveServer) send(ctx context.Context, c *livemove.Stream) (err error) {
	if err := s.sendMachine(ctx, c); err != nil {
		return err
	}
	if err := c.Receive(nil); err != nil {
		return err
	}
	var frozen livemove.Frozen
	if err = s.vm.saveMemory(ctx, c); err == nil {
		err = c.EndMemory()
	}
	if err == nil {
		frozen, err = s.vm.describeGuest()
	}
	if err == nil {
		err = c.Receive(nil)
	}
	if err != nil {
		if failure := s.vm.resume(nil); failure != nil {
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

func (s *moveServer) receive(ctx context.Context, c *livemove.Stream) error {
	if err := s.sendMachine(ctx, c); err != nil {
		return err
	}
	if err := s.vm.loadMemory(ctx, c); err != nil {
		return err
	}
	if err := c.Send(nil); err != nil {
		return err
	}
	return s.thaw(c)
}

func (s *moveServer) thaw(c *livemove.Stream) error {
	var t thaw
	err := c.Receive(&t)
	if err != nil {
		return err
	}
	if s.arrives {
		err = s.vm.adoptRunDir(t.Rule)
	}
	if err == nil {
		err = s.disks.Attach(t.Rule)
	}
	s.arrives = false
	if err == nil {
		err = s.vm.resume(t.Guest)
	}
	if err != nil {
		s.abandon("the VM did not resume after its move: " + err.Error())
		return err
	}
	return c.Send(nil)
}

// openMove begins one step of a move. The stream closes when ctx ends.
func openMove(ctx context.Context, inst runningVM, step string) (*livemove.Stream, error) {
	conn, err := inst.open(ctx, shimwire.Request{Op: shimwire.OpMove, Move: step})
	if err != nil {
		return nil, err
	}
	return livemove.NewStream(stoppingConn{conn, context.AfterFunc(ctx, func() { conn.Close() })}, movePatience), nil
}

type stoppingConn struct {
	net.Conn
	stop func() bool
}

func (c stoppingConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// callMove runs a step that has one message for the shim, or none if message is nil, and one from it.
func callMove(ctx context.Context, inst runningVM, step string, message, result any) error {
	c, err := openMove(ctx, inst, step)
	if err != nil {
		return err
	}
	defer c.Close()
	if message != nil {
		if err := c.Send(message); err != nil {
			return err
		}
	}
	return c.Receive(result)
}

// offer is livemove.Departure.Offer. The target takes the rest of the VM from its own definition.
type offer struct {
	Machine     vmspec.Machine `json:"machine"`
	Incarnation string         `json:"incarnation"`
	Restart     uint64         `json:"restart"`
	VCPU        int            `json:"vcpu"`
	MemoryBytes uint64         `json:"memory_bytes"`
	Lowers      []string       `json:"lowers"` // without their folders
}

// parseOffer returns an offer that fits want, or why it does not.
func parseOffer(data []byte, want VM, accel string) (o offer, err error) {
	if err := json.Unmarshal(data, &o); err != nil {
		return o, livemove.Impossible.Because("the two nodes run different versions of formd")
	}
	own, sizes := offerOf(want, o.Machine), o.Machine.Disks
	switch {
	case o.Incarnation != own.Incarnation || o.Restart != own.Restart || !slices.Equal(o.Lowers, own.Lowers):
		err = livemove.Impossible.Because("its VM does not run the instance's present release")
	case o.VCPU != own.VCPU || o.MemoryBytes != own.MemoryBytes || sizes[logged.Root] < MinDisk || sizes[logged.Volumes] < 0 || (sizes[logged.Volumes] > 0) != (want.VolumeBytes > 0):
		err = livemove.Impossible.Because("its VM does not have the instance's present size")
	case o.Machine.Accel != accel:
		err = livemove.Impossible.Because("only one of the two nodes has KVM")
	case !machinePattern.MatchString(o.Machine.Type):
		err = errOtherQEMU
	}
	return o, err
}

var errOtherQEMU = livemove.Impossible.Because("the other node's QEMU cannot build the same machine")
