package main_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// situation is a swarm with one app. A failed check ends the process.
type situation struct {
	*swarm
	app               string
	commands, written int
	rows              numbers
	said              string // by the last command
}

func (s *situation) must(err error) {
	if err != nil {
		fmt.Println("FAULT:", err)
		os.Exit(1)
	}
}

func (s *situation) require(holds bool, format string, args ...any) {
	if !holds {
		s.must(fmt.Errorf(format, args...))
	}
}

func (s *situation) add(change func(*config.Config)) *node {
	n, err := s.addNode(change)
	s.must(err)
	return n
}

// useUsualDelays restarts the nodes with the default of takeover-delay.
func (s *situation) useUsualDelays() {
	for _, n := range s.nodes {
		n.cfg.TakeoverDelay = 0
		s.must(errors.Join(n.kill(), s.start(n)))
	}
	s.must(s.awaitNodes())
}

// run runs a command of the laptop, whose kit remembers nodes.
func (s *situation) run(verb func(*form) error) (err error) {
	s.commands, s.said = s.commands+1, ""
	p := s.net.newProcess("10.0.1.1")
	defer p.kill()
	ctx, cancel := context.WithTimeout(p.alive, patience)
	defer cancel()
	f := &form{kit: laptop, app: s.app, n: s.commands, swarm: s.swarm}
	f.ctx = progress.WithObserver(ctx, func(e progress.Event) { s.said += e.Text + "\n" })
	cfg := s.configOf(laptop, s.nodes[0], p)
	cfg.Route.KnownDir = filepath.Join(s.dir, laptop, "nodes")
	if f.client, err = client.Dial(f.ctx, cfg); err != nil {
		return err
	}
	defer f.client.Close()
	if f.instance, err = f.client.FindWhole(f.ctx, refOf(s.app)); err != nil && client.ExitCode(err) != api.ExitNotFound {
		return err
	}
	return verb(f)
}

func (s *situation) await(check func(*form) error) {
	s.must(retry(func() error { return s.run(check) }))
}

func (s *situation) shipAndAwaitStandbys(n int) (holder *node) {
	s.must(s.run((*form).shipFiles))
	s.writeAndCheckRows(s.holder())
	s.awaitStandbys(n)
	return s.holder()
}

func (s *situation) awaitStandbys(n int) {
	s.await(func(f *form) error {
		if p, _ := f.instance.ProtectionOf(0); p.InStep != n || p.HolderAbsent {
			return fmt.Errorf("want %d standbys in step: %s", n, p.Text)
		}
		return nil
	})
}

// holder returns the node that runs the app, or nil unless exactly one does.
func (s *situation) holder() *node {
	running := lists.Filter(s.nodes, func(n *node) bool { return len(n.vms.Ready()) > 0 })
	if len(running) != 1 {
		return nil
	}
	return running[0]
}

// awaitAnotherHolder waits until a new holder is the only node that runs the app.
func (s *situation) awaitAnotherHolder(former *node) *node {
	for began := time.Now(); s.holder() == nil || s.holder() == former; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > patience {
			s.must(s.run(func(f *form) error { return fmt.Errorf("nobody takes over: %s", f.instance.Reason) }))
		}
	}
	return s.holder()
}

func (s *situation) writeAndCheckRows(holder *node) {
	s.written++
	s.rows |= 1 << s.written
	s.must(s.writeRow(s.written))
	v, err := fakeGuest{holder.vms.Ready()[0], holder}.readVolume()
	s.require(err == nil && v.Rows == s.rows, "the app has the rows %v, want %v (%v)", v.Rows, s.rows, err)
}

// awaitAttention waits until form ls --attention has one line for each of these texts, and no other.
func (s *situation) awaitAttention(texts ...string) {
	s.await(func(f *form) error {
		all, err := overview.Read(f.ctx, f.client)
		lines := lists.Map(all.Attention, func(c overview.Concern) string { return c.Text })
		for _, text := range texts {
			at := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, text) })
			if at < 0 {
				return errors.Join(err, fmt.Errorf("%q is not among %q", text, lines))
			}
			lines = slices.Delete(lines, at, at+1)
		}
		if len(lines) > 0 {
			return fmt.Errorf("these need attention too: %q", lines)
		}
		return err
	})
}

func small(c *config.Config) { c.Memory, c.Disk = 1<<30, 8<<30 }

// startTwoServers ships the app on the first node, which is the only ingress, and then adds a second one.
func (s *situation) startTwoServers() (first, second *node) {
	first = s.shipAndAwaitStandbys(0)
	second = s.add(func(c *config.Config) { c.Ingress = false })
	s.awaitStandbys(1)
	return first, second
}

func (s *situation) takeOver() {
	s.must(s.run(func(f *form) error {
		p, err := move.PlanTakeover(f.ctx, f.client, move.TakeoverRequest{Instance: f.instance, Replica: refOf(s.app)})
		if err == nil {
			_, err = move.Takeover(f.ctx, f.client, p)
		}
		return err
	}))
}
