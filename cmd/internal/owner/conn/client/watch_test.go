package client_test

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

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// startWait waits for SUCCESS in the background. checks counts the calls of the goal.
func startWait(ctx context.Context, c *client.Client, id string) (checks *atomic.Int32, ended <-chan error) {
	checks, result := new(atomic.Int32), make(chan error, 1)
	go func() {
		_, err := await.Until(ctx, c, id, func(_ *client.Waiting, i api.Instance) (bool, error) {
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
	n := clienttest.NewNode(t)
	id := n.AddInstance("web").ID
	ctx, _ := clienttest.Listen(t)
	const quiet = 2 * client.EventsSilence
	begun := time.Now()
	_, err := await.Until(ctx, n.Dial(), id, func(w *client.Waiting, _ api.Instance) (bool, error) { return w.Passed(w.Begun, quiet), nil })
	if took := time.Since(begun); err != nil || took < quiet || took >= client.StatusSilence {
		t.Errorf("a wait for %s ended after %s: %v", quiet, took, err)
	}
	if reads, streams := n.Requests(id), n.Requests("/events/status"); reads > 3 || streams != 1 {
		t.Errorf("%d reads and %d streams, want 3 and 1", reads, streams)
	}
}

// The status changes without a new statement, as it does when probes find a node dead or alive.
func TestWaitSurvivesADroppedStream(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	ctx, _ := clienttest.Listen(t)
	checks, ended := startWait(ctx, n.Dial(), n.AddInstance("web").ID)
	for streams := 1; streams <= 3; streams++ {
		n.DropStreams()
		testwait.Until(t, time.Minute, "a new stream", func() bool { return n.Requests("/events/status") >= streams && int(checks.Load()) > streams })
	}
	begun := time.Now()
	n.StatusWord.Store(api.StatusSuccess)
	if err := <-ended; err != nil || time.Since(begun) > client.StatusSilence/2 {
		t.Errorf("the wait ended %s after the change: %v", time.Since(begun), err)
	}
}

// More waits than a node has connections for all end, and each hears only of its own instance.
func TestConcurrentCallsKeepTheirEventsApart(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	const calls = client.MaxStreams + 4
	var all sync.WaitGroup
	var claims []crdt.Claim
	var events []*clienttest.Heard
	for k := range calls {
		i := n.AddInstance(fmt.Sprint("app", k))
		claims = append(claims, crdt.Claim{Instance: i.ID, Owner: i.Owner, Phase: crdt.ClaimRunning, Ready: true, Pack: clienttest.SomePack})
		ctx, heard := clienttest.Listen(t)
		events = append(events, heard)
		all.Go(func() {
			if err := errors.Join(lifecycle.Scale(ctx, c, i, 2), await.Ready(ctx, c, i.ID, await.Release{Pack: clienttest.SomePack})); err != nil {
				t.Error(err)
			}
			for _, line := range heard.Texts(progress.TypeState) {
				if !strings.HasPrefix(line, i.Name+": ") {
					t.Errorf("the call for %s heard %q", i.Name, line)
				}
			}
		})
	}
	testwait.Until(t, time.Minute, "all waits to begin", func() bool {
		return n.Requests("/events/status") >= client.MaxStreams && !slices.ContainsFunc(events, func(h *clienttest.Heard) bool { return len(h.Texts(progress.TypeState)) == 0 })
	})
	if streams := n.Requests("/events/status"); streams != client.MaxStreams {
		t.Errorf("%d streams, want %d", streams, client.MaxStreams)
	}
	must(t, n.State.SetClaims(t.Context(), claims))
	n.StatusWord.Store(api.StatusSuccess)
	all.Wait()
}
