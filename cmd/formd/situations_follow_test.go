package main_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// terminal has what a command that follows has printed.
type terminal struct {
	mu    sync.Mutex
	lines []string
	stop  func() // also waits for the command
}

func (t *terminal) print(line string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, line)
	return nil
}

// startFollower runs a command whose route names only one node.
func (s *situation) startFollower(entry *node, follow func(context.Context, *client.Client, client.Follower, *terminal) error) *terminal {
	t, p := &terminal{}, s.net.newProcess("10.0.1.2")
	ctx, cancel := context.WithCancel(progress.WithObserver(p.alive, func(e progress.Event) { s.must(t.print(e.Text)) }))
	cfg := s.configOf(laptop, entry, p)
	c, err := client.Dial(ctx, cfg)
	s.must(err)
	swarm := client.NewRedialer(cfg)
	var running sync.WaitGroup
	running.Go(func() {
		err := follow(ctx, c, swarm, t)
		s.require(ctx.Err() != nil, "a follower has ended with %v, after %q", err, t.lines)
	})
	t.stop = func() {
		cancel()
		running.Wait()
		swarm.Close()
		s.must(c.Close())
		p.kill()
	}
	<-time.After(5 * time.Second) // for it to connect
	return t
}

func (s *situation) followEvents(entry *node, instance string) *terminal {
	return s.startFollower(entry, func(ctx context.Context, c *client.Client, swarm client.Follower, t *terminal) error {
		return logs.Events(ctx, c, logs.EventsRequest{Instance: instance, Follow: true, Swarm: swarm}, func(e history.PastEvent) error { return t.print(e.Text) })
	})
}

func (s *situation) followOutput(entry *node) *terminal {
	return s.startFollower(entry, func(ctx context.Context, c *client.Client, swarm client.Follower, t *terminal) error {
		i, err := c.FindWhole(ctx, refOf(web))
		s.must(err)
		return logs.Read(ctx, c, i, refOf(web), logs.Request{Follow: true, Swarm: swarm}, func(l api.LogLine, _ bool) error { return t.print("log: " + l.Text) })
	})
}

// awaitLines waits until exactly n lines contain a text.
func (s *situation) awaitLines(t *terminal, n int, text string) {
	s.must(retry(func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		if got := lists.Count(t.lines, func(line string) bool { return strings.Contains(line, text) }); got != n {
			return fmt.Errorf("%d lines contain %q, want %d:\n%s", got, text, n, strings.Join(t.lines, "\n"))
		}
		return nil
	}))
}

func (s *situation) followersLoseTheirNode() {
	holder := s.shipAndAwaitStandbys(2)
	ofApp, ofAll := s.followEvents(holder, web), s.followEvents(holder, "")
	output := s.followOutput(holder)
	s.awaitLines(output, 1, "log: ")

	s.must(holder.kill())
	successor := s.awaitAnotherHolder(holder)
	for _, t := range []*terminal{ofApp, ofAll, output} {
		defer t.stop()
		s.awaitLines(t, 1, "the connection to the node has ended")
		s.awaitLines(t, 1, "connected again")
	}
	s.awaitLines(output, 2, "log: ")
	s.awaitLines(ofAll, 1, "took over web/0")
	s.awaitLines(ofApp, 1, "took over web/0")
	s.awaitLines(ofApp, 1, holder.cfg.Name+" does not answer, so its events come when it returns")

	s.must(s.start(holder))
	s.awaitLines(ofApp, 1, holder.cfg.Name+" answers again")
	s.awaitLines(ofApp, 1, holder.cfg.Name+" left web/0 to "+successor.cfg.Name)
	s.awaitLines(ofApp, 1, holder.cfg.Name+" started web/0") // from before its death, and not repeated
}

func (s *situation) followerMeetsLaterHost() {
	s.shipAndAwaitStandbys(2)
	t := s.followEvents(s.nodes[0], web)
	defer t.stop()
	later := s.add(func(*config.Config) {})
	s.must(s.awaitNodes())
	s.must(s.run(func(f *form) error {
		_, err := move.Run(f.ctx, f.client, move.Request{Instance: f.instance, Replica: refOf(web), To: later.cfg.Name, Wait: true})
		return err
	}))
	s.awaitLines(t, 1, later.cfg.Name+" took the data of web/0 over")
}

func (s *situation) followerMeetsNodeThatIsBehind() {
	behind := s.nodes[2]
	s.must(behind.kill())
	<-time.After(time.Minute) // until the others take it for dead
	s.shipAndAwaitStandbys(1)
	output := s.followOutput(s.nodes[0])
	defer output.stop()
	s.must(errors.Join(s.nodes[0].kill(), s.nodes[1].kill(), s.start(behind)))
	s.awaitLines(output, 1, "only 1 of 3 nodes can be asked")
	s.must(errors.Join(s.start(s.nodes[0]), s.start(s.nodes[1])))
	s.awaitLines(output, 2, "log: ")
}

func (s *situation) waitLosesItsNode() {
	s.shipAndAwaitStandbys(2)
	s.must(s.run(func(f *form) error {
		s.must(f.updateSettings(f.variable()))
		s.must(retry(s.checkAgreement))
		isDead := false
		_, err := await.Until(f.ctx, f.client, f.instance.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
			if !isDead {
				isDead = true
				return false, s.nodes[0].kill()
			}
			return i.Status == api.StatusSuccess, nil
		})
		return err
	}))
	s.require(strings.Contains(s.said, "goes on through another"), "form says: %s", s.said)
}

// The node dies between the signature and the wait for holders of the pack.
func (s *situation) shipLosesItsNode() {
	s.shipAndAwaitStandbys(2)
	s.must(s.run(func(f *form) error {
		s.must(f.updateSettings(f.variable()))
		s.must(retry(s.checkAgreement))
		s.must(s.nodes[0].kill())
		if err := await.ServeUntilStored(f.ctx, f.client, cid.MustParse(f.instance.Pack), f.instance.ID, nil, time.Minute); err != nil {
			return err
		}
		return await.Ready(f.ctx, f.client, f.instance.ID, await.Release{Pack: f.instance.Pack})
	}))
	s.require(strings.Contains(s.said, "goes on through another"), "form says: %s", s.said)
}
