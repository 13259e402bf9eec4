package main_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/notify"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/internal/lists"
)

// These situations show what a webhook hears.

// inbox is a webhook.
type inbox struct {
	mu       sync.Mutex
	isDown   bool
	onlyFrom *node // the others cannot connect; nil: all can
	messages []string
}

func (in *inbox) reachedFrom(n *node) func(url string, body []byte) error {
	return func(_ string, body []byte) error { return in.receive(n, body) }
}

func (in *inbox) receive(from *node, body []byte) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.onlyFrom != nil && from != in.onlyFrom {
		return &net.OpError{Op: "dial", Err: syscall.ENETUNREACH}
	}
	if in.isDown {
		return errors.New("it answers 502 Bad Gateway")
	}
	var message struct{ Text string }
	if body != nil {
		err := json.Unmarshal(body, &message)
		in.messages = append(in.messages, message.Text)
		return err
	}
	return nil
}

// hears lets time pass, and checks that one message with each of these texts has come, and no other.
func (s *situation) hears(within time.Duration, texts ...string) {
	time.Sleep(within)
	s.webhook.mu.Lock()
	defer s.webhook.mu.Unlock()
	s.require(slices.EqualFunc(s.webhook.messages, texts, strings.Contains), "the webhook has heard %q, want %q", s.webhook.messages, texts)
	s.webhook.messages = nil
}

func (s *situation) addWebhook() {
	s.useUsualDelays()
	s.shipAndAwaitStandbys(2)
	s.must(s.run(func(f *form) error {
		if _, err := notify.Add(f.ctx, f.client, "https://hooks.test/secret"); err != nil {
			return err
		}
		_, err := notify.Test(f.ctx, f.client, "")
		return err
	}))
	s.hears(time.Minute, "test: ")
}

func (s *situation) webhookHearsOfDeath(n int) {
	s.addWebhook()
	death := s.nodes[n].cfg.Name + " does not answer"
	s.must(s.nodes[n].kill())
	s.hears(time.Minute, "warning: "+death)
	s.hears(2 * time.Minute)
	s.must(s.start(s.nodes[n]))
	s.hears(2*time.Minute, "over: "+death)

	s.must(errors.Join(s.nodes[n].kill(), s.start(s.nodes[n])))
	s.hears(2 * time.Minute)
}

func (s *situation) webhookIsDown() {
	s.addWebhook()
	setDown := func(isDown bool) {
		s.webhook.mu.Lock()
		defer s.webhook.mu.Unlock()
		s.webhook.isDown = isDown
	}
	setDown(true)
	s.must(s.nodes[2].kill())
	s.hears(time.Minute)
	setDown(false)
	s.hears(time.Minute, "n3 does not answer")
}

func (s *situation) nodeJoinsAfterWebhook() {
	first := s.shipAndAwaitStandbys(0)
	s.must(s.run(func(f *form) error { _, err := notify.Add(f.ctx, f.client, "https://hooks.test/secret"); return err }))
	s.add(small)
	awaitUninformed := func(count int) {
		s.await(func(f *form) error {
			found, err := overview.CheckDuties(f.ctx, f.client)
			if len(found) != count || count > 0 && found[0].Kind != "webhooks-unknown" {
				return errors.Join(err, fmt.Errorf("want %d nodes without the webhook: %v", count, found))
			}
			return err
		})
	}
	awaitUninformed(1)
	s.must(s.run(func(f *form) error { _, err := notify.Test(f.ctx, f.client, ""); return err }))
	awaitUninformed(0)
	s.hears(time.Minute, "test: ")
	s.must(first.kill())
	s.hears(time.Minute, "n1 does not answer")
}

func (s *situation) tellerDies() {
	s.addWebhook()
	var speakers []*node
	s.must(s.run(func(f *form) error {
		hooks, err := notify.List(f.ctx, f.client)
		s.must(err)
		speakers = slices.SortedFunc(slices.Values(s.nodes), func(a, b *node) int {
			return slices.Index(hooks[0].Nodes, a.key) - slices.Index(hooks[0].Nodes, b.key)
		})
		return nil
	}))
	s.must(speakers[0].kill())
	s.hears(2*time.Minute, speakers[0].cfg.Name+" does not answer")
	s.must(errors.Join(s.start(speakers[0]), s.awaitNodes(), speakers[1].kill()))
	s.must(retry(func() error {
		s.webhook.mu.Lock()
		defer s.webhook.mu.Unlock()
		if all := strings.Join(s.webhook.messages, "\n"); !strings.Contains(all, "over: "+speakers[0].cfg.Name) {
			return fmt.Errorf("the webhook has heard only %q", all)
		}
		return nil
	}))
}

// The holder is the first to speak.
func (s *situation) speakerLosesItsUplink() {
	s.addWebhook()
	others := lists.Filter(s.nodes, func(n *node) bool { return n != s.holder() })
	s.webhook.mu.Lock()
	s.webhook.onlyFrom = others[0]
	s.webhook.mu.Unlock()
	s.must(others[1].kill())
	s.hears(time.Minute, others[1].cfg.Name+" does not answer")
	s.hears(2 * time.Minute)
}
