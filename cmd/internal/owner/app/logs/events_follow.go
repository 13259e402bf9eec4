package logs

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// eventFollower delivers the new events of the connected node, of the nodes that its reader has asked, and of an
// instance's later hosts. A node that returns is asked for what it has recorded meanwhile.
type eventFollower struct {
	reader    *eventReader
	asksHosts bool // the caller owns the instance
	ask       api.HistoryOptions
	begun     time.Time

	mu     sync.Mutex             // also held while an event is delivered
	asked  map[stmt.Key]time.Time // by node: from when on to ask it next
	latest time.Time              // of the events of connected nodes
}

// run follows until ctx ends or an event cannot be delivered. first is the client that has read the past events.
func (f *eventFollower) run(ctx context.Context, first *client.Client, swarm client.Follower, ask api.HistoryOptions) error {
	self, err := first.API().Node(ctx)
	if err != nil {
		return err
	}
	for _, node := range append(slices.Clone(f.reader.named), self.Node.Key) {
		f.asked[node] = ask.Since // by its clock, a new event may be older than f.begun
	}
	f.ask, f.latest = ask, f.begun
	f.ask.Follow = true
	return client.KeepFollowing(ctx, swarm, f.runWith)
}

// runWith is the part of run that one connection lasts.
func (f *eventFollower) runWith(ctx context.Context, c *client.Client, self api.Node) error {
	ctx, stop := context.WithCancelCause(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer stop(nil)
	isFollowed := map[stmt.Key]bool{self.Key: true}
	add := func(nodes []stmt.Key) {
		for _, node := range nodes {
			if !isFollowed[node] {
				isFollowed[node] = true
				reading.Go(func() { f.followOther(ctx, c, stop, node) })
			}
		}
	}
	add(f.reader.named)
	if f.asksHosts {
		reading.Go(func() { f.watchHosts(ctx, c, add) })
	}
	err := f.readNode(ctx, c.API(), stop, self.Key, true)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	} else if isRefusal(err) {
		return err
	}
	return api.Problemf(api.ExitUnreachable, "the stream of events has ended")
}

// watchHosts calls add with the instance's hosts whenever they may have changed. It outlasts an instance
// that is not found, because the connected node may only be behind.
func (f *eventFollower) watchHosts(ctx context.Context, c *client.Client, add func([]stmt.Key)) {
	for {
		err := c.Watch(ctx, f.ask.Instance, func(*client.Waiting) (bool, error) {
			i, err := c.API().Instance(ctx, f.ask.Instance)
			add(appinfo.PresentHosts(i))
			return false, err
		})
		c.Logger().Debug("watch the hosts", "err", err)
		if !wakeup.Sleep(ctx, client.FollowPause) {
			return
		}
	}
}

// followOther reads a node that is not the connected one, and reports each of its outages once.
func (f *eventFollower) followOther(ctx context.Context, c *client.Client, stop context.CancelCauseFunc, key stmt.Key) {
	for isSilent := false; ; {
		node, err := c.ReachAPI(ctx, key)
		if err == nil {
			if isSilent {
				progress.Note(ctx, client.KindSilent, "%s answers again", c.NodeName(ctx, key))
			}
			isSilent, err = false, f.readNode(ctx, node, stop, key, false)
		} else if !isSilent && ctx.Err() == nil && !isRefusal(err) {
			progress.Warn(ctx, client.KindSilent, "%s does not answer, so its events come when it returns", c.NodeName(ctx, key))
			isSilent = true
		}
		if !isSilent && isRefusal(err) {
			progress.Warn(ctx, client.KindSilent, "cannot follow the events of %s: %v", c.NodeName(ctx, key), err)
			return
		} else if !wakeup.Sleep(ctx, client.FollowPause) {
			return
		}
	}
}

// isRefusal reports whether asking again would give the same error.
func isRefusal(err error) bool {
	return err != nil && slices.Contains([]int{api.ExitUsage, api.ExitNotFound, api.ExitNotAllowed}, client.ExitCode(err))
}

// readNode reads one stream of a node, from where its last one has ended.
func (f *eventFollower) readNode(ctx context.Context, node *api.Client, stop context.CancelCauseFunc, key stmt.Key, isConnected bool) error {
	ask := f.ask
	ask.Since = f.nextSince(key)
	return node.History(ctx, ask, func(e history.PastEvent) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.asked[key] = e.Time; isConnected && e.Time.After(f.latest) {
			f.latest = e.Time
		}
		if !f.reader.wants(isConnected, e) {
			return nil
		}
		err := f.reader.deliverOnce(e)
		if err != nil {
			stop(err)
		}
		return err
	})
}

func (f *eventFollower) nextSince(node stmt.Key) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	if since, isKnown := f.asked[node]; isKnown {
		return since
	} else if f.ask.Instance != "" {
		return f.begun // a new host has its own part of the story
	}
	return f.latest // every node records what happens to nodes, and the earlier part was delivered
}
