package copies

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/internal/wakeup"
)

// arrival is the target's part in a live move; see move_source.go.
type arrival struct {
	from   stmt.Key
	epoch  rules.Epoch // the source's
	source *livemove.Stream
	vm     livemove.Arrival
	// answers are from the last survey. The pause has no time for another one.
	answers map[stmt.Key]answer
	frozen  livemove.Frozen
	done    chan error // the result of takeOverLive; buffered
}

// surveyEvery is how often a target checks that its takeover could succeed, while the memory arrives.
const surveyEvery = time.Second

func (p *part) serveMove(ctx context.Context, from stmt.Key, q request, conn net.Conn, accept func() error) error {
	if err := p.checkEpoch(q); err != nil {
		return err
	}
	if err := accept(); err != nil {
		return err
	}
	a := &arrival{from: from, epoch: q.Epoch, source: livemove.NewStream(conn, movePatience), done: make(chan error, 1)}
	err := p.receiveVM(ctx, a)
	if err != nil {
		a.source.Fail(err)
	}
	return err
}

func (p *part) receiveVM(ctx context.Context, a *arrival) (err error) {
	var offer json.RawMessage
	if err := a.source.Receive(&offer); err != nil {
		return err
	}
	if p.s.cfg.VMs == nil {
		return errNoLiveMoves
	}
	if a.answers, err = p.surveyForMove(ctx, a); err != nil {
		return livemove.TooEarly.Because(err.Error())
	}
	if a.vm, err = p.s.cfg.VMs.BeginArrival(ctx, p.id, offer); err != nil {
		return err
	}
	defer a.vm.Close()
	if err := a.source.Send(nil); err != nil {
		return err
	}
	if err := p.receiveMemory(ctx, a); err != nil {
		return err
	}
	if err := a.source.Send(true); err != nil {
		return err
	}
	if err := a.source.Receive(&a.frozen); err != nil {
		return err
	}
	select {
	case p.arrivals <- a:
	case <-time.After(askTimeout):
		return errors.New("the other node is busy with the replica's data")
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := <-a.done; err != nil {
		return err
	}
	return a.source.Send(nil)
}

// surveyForMove returns the answers of the members, or why this node should not take the VM.
func (p *part) surveyForMove(ctx context.Context, a *arrival) (map[stmt.Key]answer, error) {
	want, _ := p.s.wantOf(p.id)
	m := p.membership()
	switch r := m.Voter.Accepted; {
	case want.MoveFrom != a.from:
		return nil, errors.New("the other node does not expect it")
	case r.Holder.Node != a.from || r.Epoch != a.epoch || !m.isListed(p.s.cfg.Self):
		return nil, errors.New("the other node's copy of its data is not in step")
	}
	answers := p.survey(ctx, m, []stmt.Key{p.s.cfg.Self})
	var members []rules.Member
	for _, o := range answers {
		members = append(members, o.Member)
	}
	holder, answered := answers[a.from]
	if !answered || !newestRecord(answers).HasQuorum(members) {
		return nil, errors.New("too few of the voters on its data answer")
	}
	holder.Objects = false // it consents once its VM is frozen
	answers[a.from] = holder
	return answers, nil
}

// receiveMemory keeps a.answers fresh, and shows the source a sign of life with each survey. It gives
// up while the source's VM still runs if the takeover could not succeed.
func (p *part) receiveMemory(ctx context.Context, a *arrival) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watched := make(chan error, 1)
	go func() {
		var err error
		for err == nil && wakeup.Sleep(ctx, surveyEvery) {
			answers, why := p.surveyForMove(ctx, a)
			if ctx.Err() != nil {
				break
			}
			if err = why; err == nil {
				a.answers, err = answers, a.source.Send(false)
			}
		}
		watched <- err
		if err != nil {
			a.source.Fail(err)
			a.source.Close()
		}
	}()
	err := a.vm.ReceiveMemory(a.source)
	cancel()
	if why := <-watched; why != nil {
		return why
	}
	return err
}

// takeOverLive is takeOver for a VM that has arrived. Only the part's loop calls it. No log runs at rest,
// and the VM resumes before the voters have accepted the record. Its flushes wait for that.
func (p *part) takeOverLive(ctx context.Context, a *arrival) error {
	began := time.Now()
	want, _ := p.s.wantOf(p.id)
	if want.MoveFrom != a.from || p.leadState().leads() {
		return errors.New("the other node no longer expects it")
	}
	// Silent members cannot show that the source's copy is an old one, because its VM has just run on it.
	p.tryFrom = began.Add(-silentWait)
	defer func() { p.tryFrom = time.Time{} }()
	t, promised, err := p.gatherPromisesAfter(ctx, Want{}, a.answers)
	if err != nil {
		return fmt.Errorf("the takeover %w", err)
	}
	q, source, whole, err := p.sealCopies(ctx, t, promised)
	if err != nil {
		return fmt.Errorf("the takeover %w", err)
	}
	exact := rules.Sealed{Whole: true, Position: a.frozen.Position, Upper: a.frozen.Position}
	isExact := func(m rules.Member) bool { return slices.Contains(t.Seals, rules.Seal{Member: m, Sealed: exact}) }
	if source != t.Record.Holder || source.Node != a.from || exact.Position.Epoch != a.epoch || !isExact(source) {
		return errors.New("its data has changed since its memory was sent")
	}
	rule := t.Rule()
	if err := p.withOwnDisks(ctx, func() error { return p.checkEpoch(q) }, func() error {
		if !isExact(t.Self) {
			if err := p.levelWith(ctx, source.Node, q, rule.Chosen.Forced); err != nil {
				return fmt.Errorf("fetch the newest writes: %w", err)
			}
		}
		p.update(func() { p.lead = leadState{rule: rule, reserved: true, runs: p.lead.runs + 1} })
		return nil
	}); err != nil {
		return err
	}
	won := time.Since(began)
	if err = exchange(a.source, nil); err == nil {
		err = a.vm.Resume(a.frozen)
	}
	if err != nil {
		return errors.Join(err, p.withDisks(ctx, func() error { return p.stopUnlessLent(ctx) }))
	}
	p.log.Info("a VM has arrived", "peer", a.from, "takeover", won, "resume", time.Since(began)-won)
	p.beginHolder(ctx, t.Epoch, whole)
	return nil
}
