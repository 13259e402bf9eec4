package copies

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/internal/wakeup"
)

// A live move is an ordinary takeover, during which both nodes have the same paused VM. After the answer
// to opMove, the two nodes take turns on a livemove.Stream:
//
//	source: the offer               target: its VM waits for the memory
//	source: the memory              target: its VM has loaded the memory
//	source: its VM is frozen        target: it leads a new epoch, with exactly that data
//	source: its VM is discarded     target: its VM runs
//
// So the two VMs never both run. A failure in the first two rows lets the source's VM run on. In the
// third row, that VM resumes after the source's own takeover. In the last row, one of the nodes boots.

// Move is the progress of a Want.MoveTo.
type Move struct {
	State  MoveState
	Reason string // a clause, for MoveImpossible and MoveFailed
}

// MoveState is how far a Move is. It is empty while the memory is sent.
type MoveState string

// The ends of a Move. The Service tries again only after a Set without that Want.MoveTo.
const (
	MoveHandedOver MoveState = "handed-over" // this node's VM is gone, and the target may take over
	MoveImpossible MoveState = "impossible"  // the VM runs on, and can only move by stop and start
	MoveFailed     MoveState = "failed"      // the VM runs on, or does so after this node's takeover
)

// Times of a live move.
const (
	// movePatience is how long either end may be silent.
	movePatience = 20 * time.Second
	// moveStartLimit is how long the source waits until both ends can begin.
	moveStartLimit = time.Minute
	moveRetry      = 200 * time.Millisecond
)

// departure is one try to move a VM away. Service.mu protects it.
type departure struct {
	Move
	to       stmt.Key
	cancel   context.CancelFunc
	consents bool // as with Want.HandTo
}

// planDepartures begins and ends the departures that the wants call for. It needs s.mu.
func (s *Service) planDepartures() {
	for id, d := range s.departures {
		if s.wants[id].MoveTo != d.to {
			d.cancel()
			delete(s.departures, id)
		}
	}
	for id, w := range s.wants {
		p := s.parts[id]
		if w.MoveTo.IsZero() || p == nil || s.departures[id] != nil || s.life.Err() != nil {
			continue
		}
		ctx, cancel := context.WithCancel(s.life)
		d := &departure{to: w.MoveTo, cancel: cancel}
		s.departures[id] = d
		s.streams.Go(func() { p.depart(ctx, d) })
	}
}

// consentedTarget returns the node for which a VM is frozen, or was discarded. It needs s.mu.
func (s *Service) consentedTarget(id string) stmt.Key {
	if d := s.departures[id]; d != nil && d.consents {
		return d.to
	}
	return stmt.Key{}
}

func (p *part) isDeparting() bool {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	return !p.s.consentedTarget(p.id).IsZero()
}

func (p *part) updateDeparture(change func()) {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	change()
}

func (p *part) depart(ctx context.Context, d *departure) {
	defer d.cancel()
	began := time.Now()
	discarded, err := p.sendVM(ctx, d)
	for livemove.KindOf(err) == livemove.TooEarly && time.Since(began) < moveStartLimit && wakeup.Sleep(ctx, moveRetry) {
		discarded, err = p.sendVM(ctx, d)
	}
	result := Move{State: MoveHandedOver}
	if err != nil {
		result.Reason = err.Error()
	}
	switch {
	case discarded:
	case livemove.KindOf(err) == livemove.Impossible:
		result.State = MoveImpossible
	default:
		result.State = MoveFailed
	}
	p.log.Info("a live move has ended", "peer", d.to, "result", result.State, "reason", result.Reason, "took", time.Since(began))
	p.updateDeparture(func() { d.Move, d.consents = result, discarded })
	wakeup.Send(p.replanned)
	wakeup.Send(p.s.changed)
}

// sendVM plays the source's part. discarded is true if this node's VM will never run again.
func (p *part) sendVM(ctx context.Context, d *departure) (discarded bool, err error) {
	if p.s.cfg.VMs == nil {
		return false, errNoLiveMoves
	}
	if err := p.adoptOnce(ctx); err != nil {
		return false, err
	}
	lead := p.leadState()
	switch {
	case !lead.lent || !lead.leads():
		return false, errors.New("its VM has stopped running meanwhile")
	case !lead.rule.Holds():
		return false, livemove.TooEarly.Because("the voters on its data do not answer")
	}
	vm, err := p.s.cfg.VMs.BeginDeparture(ctx, p.id)
	if err != nil {
		return false, err
	}
	defer vm.Close()
	conn, a, err := p.s.open(ctx, d.to, request{Op: opMove, ID: p.id, Origin: p.membership().Origin, Epoch: lead.rule.Epoch}, askTimeout)
	if err != nil {
		return false, errors.New("the other node does not answer")
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if a.Refusal != "" {
		return false, errors.New(a.Refusal)
	}
	target := livemove.NewStream(conn, movePatience)
	if err := exchange(target.WithPatience(livemove.StartLimit), vm.Offer()); err != nil {
		return false, err
	}
	if err := sendMemory(vm, target); err != nil {
		return false, err
	}
	p.updateDeparture(func() { d.consents = true })
	frozen, err := vm.Freeze()
	if err == nil {
		err = exchange(target, frozen)
	}
	if err == nil {
		err = vm.Discard()
	}
	if err != nil {
		return false, err
	}
	return true, exchange(target, nil)
}

var errNoLiveMoves = livemove.Impossible.Because("a node has no live moves")

// exchange sends a message, and waits until the other end has done its next step.
func exchange(s *livemove.Stream, message any) error {
	if err := s.Send(message); err != nil {
		return err
	}
	return s.Receive(nil)
}

// sendMemory returns when the target has loaded the memory. That end may give up at any moment, and
// reports its progress until then.
func sendMemory(vm livemove.Departure, target *livemove.Stream) error {
	loaded := make(chan error, 1)
	go func() {
		var err error
		for isLoaded := false; !isLoaded && err == nil; {
			err = target.Receive(&isLoaded)
		}
		loaded <- err
		if err != nil {
			target.Close()
		}
	}()
	sendErr := vm.SendMemory(target)
	if sendErr != nil && !errors.Is(sendErr, livemove.ErrBroken) {
		target.Close()
	}
	err := <-loaded
	if _, isTold := errors.AsType[*livemove.Error](err); isTold || sendErr == nil {
		return err
	}
	if livemove.KindOf(sendErr) != "" {
		return sendErr
	}
	return fmt.Errorf("its memory was not sent: %w", sendErr)
}
