package sandbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/run"
)

const (
	sweepInterval = 2 * time.Second
	spareCheck    = 15 * time.Second
	// refillPause keeps the start of the next spare from slowing the first commands in the last one.
	refillPause = 2 * time.Second
	// offerGap bridges the moments in which a spare is not on offer, such as its renewal.
	offerGap = 200 * time.Millisecond
)

// Config has the owner's choices for all new sandboxes.
type Config struct {
	Swarm    client.Lender
	Template string // the pack or image that DefaultTemplate means; "" is plain Debian
	Spares   int    // VMs of DefaultTemplate that are started ahead
	// Fence limits every sandbox. Its lifetime does not count.
	Fence     fence.Fence
	On        client.Hosts
	Replicate run.Replication
}

// Request describes a new sandbox. Create sets Started and Limit.
type Request struct {
	Record
	Timeout   time.Duration // from when the sandbox is ready
	Env       map[string]string
	Egress    fence.Egress
	Replicate run.Replication // zero means the Config's
}

// Pool creates sandboxes. It gives each spare to one request only.
type Pool struct {
	cfg      Config
	built    sync.Map // the packs of images and of plain Debian, by name
	spares   chan *spare
	announce sync.Once
	cramped  atomic.Int32 // the number of requests that have found no room; no spare starts meanwhile
}

// spare is on offer while it still starts: it is ahead of any new VM, and may have taken the last room.
type spare struct {
	Sandbox
	err     error
	started chan struct{} // closed when the fields above are set
	cancel  context.CancelFunc
}

// NewPool fails if the swarm cannot be reached, or if the default template cannot be had.
func NewPool(ctx context.Context, cfg Config) (*Pool, error) {
	p := &Pool{cfg: cfg, spares: make(chan *spare)}
	return p, cfg.Swarm.Use(ctx, func(c *client.Client) (err error) {
		if err = c.RequireOwnersKey("creation of sandboxes"); err == nil {
			_, err = p.findTemplate(ctx, c, DefaultTemplate)
		}
		return err
	})
}

// Limit returns the part of a list that this pool may give to a sandbox, also to one that another pool has created.
func (p *Pool) Limit(list fence.Egress) fence.Egress { return p.cfg.Fence.Egress.Intersect(list) }

// Run keeps the spares ready, and calls Sweep. When ctx ends, it deletes the spares, and leaves the sandboxes running.
func (p *Pool) Run(ctx context.Context) {
	var keepers sync.WaitGroup
	defer keepers.Wait()
	for range p.cfg.Spares {
		keepers.Go(func() {
			for ; ctx.Err() == nil; wakeup.Sleep(ctx, refillPause) {
				if p.cramped.Load() > 0 {
					continue
				} else if err := p.offerSpare(ctx); err != nil && ctx.Err() == nil {
					progress.Warn(ctx, Kind, "no spare sandbox for the next minute: %v", err)
					wakeup.Sleep(ctx, time.Minute)
				}
			}
		})
	}
	var last error
	for range wakeup.Every(ctx, sweepInterval) {
		err := p.cfg.Swarm.Use(ctx, func(c *client.Client) error { return Sweep(ctx, c) })
		if err != nil && last == nil && ctx.Err() == nil {
			progress.Warn(ctx, Kind, "sandboxes whose time has ended are not deleted yet, and form keeps trying: %v", err)
		}
		last = err
	}
}

// offerSpare returns nil once a request has taken the spare.
func (p *Pool) offerSpare(ctx context.Context) (err error) {
	starting, cancel := context.WithCancel(ctx)
	s := &spare{started: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(s.started)
		defer cancel()
		s.err = p.cfg.Swarm.Use(starting, func(c *client.Client) (err error) {
			s.Sandbox, err = p.start(starting, c, Request{Template: DefaultTemplate}, nil)
			if err != nil {
				return err
			}
			return s.warmUp(starting, c)
		})
	}()
	select {
	case p.spares <- s:
		return nil
	case <-s.started:
	}
	for err = s.err; err == nil; {
		p.announce.Do(func() { progress.Note(ctx, Kind, "a spare sandbox is ready") })
		select {
		case p.spares <- s:
			return nil
		case <-ctx.Done():
			err = ctx.Err()
		case <-time.After(spareCheck):
			err = p.cfg.Swarm.Use(ctx, func(c *client.Client) error { return s.renew(ctx, c) })
		}
	}
	p.discard(ctx, s.Sandbox)
	return err
}

// renew fails if the spare's node drains or is down, because a sandbox stays on its node.
func (s *spare) renew(ctx context.Context, c *client.Client) error {
	i, err := c.API().Instance(ctx, s.ID)
	switch {
	case err != nil:
		return err
	case !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && r.Code != codes.NodeDraining }):
		return errors.New("the node of the last one drains, or is down")
	case time.Until(s.End()) < startLimit/2:
		return s.SetTimeout(ctx, c, startLimit)
	}
	return nil
}

// warmUp loads the shell in which the SDK runs each command. Its first start takes several times as long as a later one.
func (s *spare) warmUp(ctx context.Context, c *client.Client) error {
	if err := s.Call(ctx, c, sandboxwire.Call{Op: sandboxwire.SetEnv}, nil, nil); err != nil {
		return err
	}
	shell := sandboxwire.Command{Program: "/bin/bash", Args: []string{"-l", "-c", "true"}}
	return s.Call(ctx, c, sandboxwire.Call{Op: sandboxwire.Start, Command: shell, Timeout: time.Minute}, nil, nil)
}

// discard deletes a sandbox that no program has got. Its ID is empty if it was never signed.
func (p *Pool) discard(ctx context.Context, s Sandbox) {
	if s.ID == "" {
		return
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	if err := p.cfg.Swarm.Use(ctx, func(c *client.Client) error { return s.Kill(ctx, c) }); err != nil && !errors.Is(err, ErrNotFound) {
		progress.Warn(ctx, Kind, "the unused sandbox %s stays until its time ends: %v\nhint: to delete it now: {form rm %[1]s}", s.Name, err)
	}
}

// Create returns a sandbox that is ready for commands. With an error, it leaves none behind.
func (p *Pool) Create(ctx context.Context, c *client.Client, r Request) (Sandbox, error) {
	r.Started, r.Limit = time.Now(), p.cfg.Fence.Egress                // about as long as their final values
	if err := (&Sandbox{Record: r.Record}).sealRecord(c); err != nil { // before it costs a VM
		return Sandbox{}, err
	}
	spares, patience := p.spares, offerGap
	if r.Template != DefaultTemplate || r.Replicate.Mode != "" || p.cfg.Spares == 0 {
		spares, patience = nil, 0
	}
	select {
	case s := <-spares:
		defer context.AfterFunc(ctx, s.cancel)()
		<-s.started
		if s.err != nil {
			p.discard(ctx, s.Sandbox)
			return Sandbox{}, s.err
		}
		err := s.assign(ctx, c, r)
		if err == nil {
			return s.Sandbox, nil
		}
		progress.Warn(ctx, Kind, "the spare %s is of no use: %v", s.Name, err)
		p.discard(ctx, s.Sandbox)
	case <-time.After(patience):
	}
	makeRoom, done := p.offerRoom(ctx)
	defer done()
	s, err := p.start(ctx, c, r, makeRoom)
	if err == nil {
		err = s.assign(ctx, c, r)
	}
	if err != nil {
		p.discard(ctx, s)
	}
	return s, err
}

// Connect resumes a sandbox if it is paused, and lets it run for at least this time.
func (p *Pool) Connect(ctx context.Context, c *client.Client, s *Sandbox, timeout time.Duration) error {
	makeRoom, done := p.offerRoom(ctx)
	defer done()
	return s.connect(ctx, c, timeout, makeRoom)
}

// offerRoom returns a function that deletes the spares. No new ones start then until done is called.
func (p *Pool) offerRoom(ctx context.Context) (makeRoom, done func()) {
	var counted int32
	makeRoom = sync.OnceFunc(func() {
		counted = 1
		p.cramped.Add(counted)
		p.discardSpares(ctx)
	})
	return makeRoom, func() { p.cramped.Add(-counted) }
}

func (p *Pool) discardSpares(ctx context.Context) {
	for range p.cfg.Spares {
		select {
		case s := <-p.spares:
			s.cancel()
			<-s.started
			p.discard(ctx, s.Sandbox)
		case <-time.After(offerGap):
			return
		}
	}
}

// start signs a spare and waits for its VM. With an error too, the result has an ID if the swarm may have the instance.
func (p *Pool) start(ctx context.Context, c *client.Client, r Request, makeRoom func()) (s Sandbox, err error) {
	caller := ctx
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeWarning { // a ship's notes are about apps
			progress.Emit(caller, e)
		}
	})
	err = c.WithStore(ctx, func(*store.Store) error {
		pack, err := p.findTemplate(ctx, c, r.Template)
		if err != nil {
			return err
		}
		planned, err := ship.NewPlan(ctx, c, ship.Request{
			Pack: pack, Name: "sandbox-" + strings.ToLower(rand.Text()[:12]), IsNameRandom: true, New: true, LeastFence: p.cfg.Fence.Network(),
			Replicas: 1, On: p.cfg.On, Replicate: cmp.Or(r.Replicate, p.cfg.Replicate), Fence: fence.Change{Lifetime: new(int64(startLimit.Seconds()))},
		})
		if err != nil {
			return err
		}
		s.Spec = planned.After
		return packs.PushFor(ctx, c, pack, s.Spec)
	})
	if err != nil {
		return s, err
	}
	s.Limit = s.Fence.Egress
	s.setEgress(r.Egress)
	s.Labels = client.Edits{Set: map[string]string{nodelabel.Tasks: nodelabel.TasksRun}}.ApplyTo(s.Labels)
	s.setTimeout(startLimit)
	release, err := awaitSigningSlot(ctx, c)
	if err != nil {
		return s, err
	}
	defer release()
	au, err := c.LoadAuthorFor(ctx)
	if err = cmp.Or(err, s.sealRecord(c)); err != nil {
		return s, err
	}
	defer edit.CompactDeletions(ctx, c, au)
	var statements [][]byte
	if s.ID, statements, err = au.Create(s.Spec); err != nil { // ship.Apply would add the record of a release
		return s, client.ExplainSignError("create a sandbox", s.Name, err)
	}
	if _, err = c.API().Submit(ctx, statements); err == nil {
		err = c.LearnSigned(ctx, au, s.ID)
	}
	release()
	if err == nil {
		err = s.awaitReady(ctx, c, makeRoom)
	}
	return s, err
}

// assign turns a spare into the sandbox of a request.
func (s *Sandbox) assign(ctx context.Context, c *client.Client, r Request) error {
	call := sandboxwire.Call{Op: sandboxwire.SetEnv, Command: sandboxwire.Command{Env: r.Env}}
	if err := s.Call(ctx, c, call, nil, nil); err != nil {
		return err
	}
	client.State[nodeWatch](c).recordCreation(s.ID)
	before := s.Fence.Egress
	err := s.change(ctx, c, func(s *Sandbox) error {
		r.Started, r.Limit = time.Now().UTC().Truncate(time.Millisecond), s.Limit
		s.Record = r.Record
		s.setEgress(r.Egress)
		s.setTimeout(r.Timeout)
		return s.sealRecord(c)
	})
	if err != nil || s.Fence.Egress == before {
		return err
	}
	return ship.AwaitFence(ctx, c, s.ID)
}
