package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/text/progress"
)

// startWait waits for SUCCESS in the background. checks counts the calls of the goal.
func startWait(ctx context.Context, c *Client, id string) (checks *atomic.Int32, ended <-chan error) {
	checks, result := new(atomic.Int32), make(chan error, 1)
	go func() {
		_, err := c.Wait(ctx, id, func(_ *Waiting, i api.Instance) (bool, error) {
			checks.Add(1)
			return i.Status == api.StatusSuccess, nil
		})
		result <- err
	}()
	return checks, result
}

// While nothing changes, a wait reads the instance three times: at once, when the stream is open,
// and when its own timer ends.
func TestWaitDoesNotPoll(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	id := n.addInstance("web").ID
	ctx, _ := listen(t)
	const quiet = 2 * eventsSilence
	begun := time.Now()
	_, err := n.dial().Wait(ctx, id, func(w *Waiting, _ api.Instance) (bool, error) { return w.Passed(w.Begun, quiet), nil })
	if took := time.Since(begun); err != nil || took < quiet || took >= statusSilence {
		t.Errorf("a wait for %s ended after %s: %v", quiet, took, err)
	}
	if reads, streams := n.requests(id), n.requests("/events/status"); reads > 3 || streams != 1 {
		t.Errorf("%d reads and %d streams, want 3 and 1", reads, streams)
	}
}

// The status changes without a new statement, as it does when probes find a node dead or alive.
func TestWaitSurvivesADroppedStream(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	ctx, _ := listen(t)
	checks, ended := startWait(ctx, n.dial(), n.addInstance("web").ID)
	for streams := 1; streams <= 3; streams++ {
		n.dropStreams()
		testwait.Until(t, time.Minute, "a new stream", func() bool { return n.requests("/events/status") >= streams && int(checks.Load()) > streams })
	}
	begun := time.Now()
	n.status.Store(api.StatusSuccess)
	if err := <-ended; err != nil || time.Since(begun) > statusSilence/2 {
		t.Errorf("the wait ended %s after the change: %v", time.Since(begun), err)
	}
}

// An older node has events only for an owner's session. A wait uses one if the key is open, and
// never opens the key itself.
func TestWaitOnAnOlderNode(t *testing.T) {
	t.Parallel()
	for _, keyIsOpen := range []bool{true, false} {
		n := newNode(t)
		n.old.Store(true)
		id, c := n.addInstance("web").ID, n.dial()
		if keyIsOpen {
			_, err := c.Key()
			must(t, err)
		}
		ctx, _ := listen(t)
		checks, ended := startWait(ctx, c, id)
		testwait.Until(t, time.Minute, "the wait to begin", func() bool { return n.requests("/v1/events") > 0 || !keyIsOpen && checks.Load() > 1 })
		n.status.Store(api.StatusSuccess)
		n.runReplica(id)
		must(t, <-ended)
		if streams := n.requests("/v1/events"); n.requests("/events/status") > 0 || keyIsOpen && streams != 1 || !keyIsOpen && (streams != 0 || c.key != nil) {
			t.Errorf("key open before %v, after %v: %d streams", keyIsOpen, c.key != nil, streams)
		}
	}
}

// More waits than a node has connections for all end, and each hears only of its own instance.
func TestConcurrentCallsKeepTheirEventsApart(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	const calls = maxStreams + 4
	var all sync.WaitGroup
	var claims []crdt.Claim
	var events []*heard
	for k := range calls {
		i := n.addInstance(fmt.Sprint("app", k))
		claims = append(claims, crdt.Claim{Instance: i.ID, Owner: i.Owner, Phase: crdt.ClaimRunning, Ready: true, Pack: somePack})
		ctx, heard := listen(t)
		events = append(events, heard)
		all.Go(func() {
			if err := errors.Join(c.Scale(ctx, i, 2), c.WaitReady(ctx, i.ID, Ready{Pack: somePack})); err != nil {
				t.Error(err)
			}
			for _, line := range heard.texts(progress.TypeState) {
				if !strings.HasPrefix(line, i.Name+": ") {
					t.Errorf("the call for %s heard %q", i.Name, line)
				}
			}
		})
	}
	testwait.Until(t, time.Minute, "all waits to begin", func() bool {
		return n.requests("/events/status") >= maxStreams && !slices.ContainsFunc(events, func(h *heard) bool { return len(h.texts(progress.TypeState)) == 0 })
	})
	if streams := n.requests("/events/status"); streams != maxStreams {
		t.Errorf("%d streams, want %d", streams, maxStreams)
	}
	must(t, n.state.SetClaims(t.Context(), claims))
	n.status.Store(api.StatusSuccess)
	all.Wait()
}
