package keyrelay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	minAskPause = time.Second // after the first failed round; doubles
	maxAskPause = 30 * time.Second
	// roundsBeforeHelp is the number of failed rounds after which the claim asks the owner for help.
	roundsBeforeHelp = 3
	// askAtOnce limits the instances of a round, and the nodes for each, that are worked on together.
	askAtOnce = 5
)

// seekKeys gets the keys that the guest lacks, until ctx ends.
func (s *session) seekKeys(ctx context.Context) {
	r := s.r
	for {
		r.mu.Lock()
		lacking := slices.DeleteFunc(s.instances(), func(instance string) bool { return !s.needs(instance) })
		r.mu.Unlock()
		err := eachAtOnce(lacking, func(instance string) error { return s.askHolders(ctx, instance) })
		s.noteRefusal()
		r.mu.Lock()
		if s.failedRounds++; !slices.ContainsFunc(lacking, s.needs) {
			s.failedRounds = 0
		}
		failed := s.failedRounds
		r.mu.Unlock()
		var again <-chan time.Time
		if failed == roundsBeforeHelp && ctx.Err() == nil {
			r.log.Info("no holder gives a confidential guest its key yet", "vm", s.guest.ID, "instances", lacking, "err", err)
			r.cfg.OnChange()
		}
		if failed > 0 {
			again = time.After(min(minAskPause<<min(failed-1, 8), maxAskPause))
		}
		if len(lacking) > 0 && !wakeup.Sleep(ctx, minPoll) { // another node decides how often retry fires
			return
		}
		if !wakeup.WaitEither(ctx, s.retry, again) {
			return
		}
	}
}

// noteRefusal judges the evidence of a waiting replica as its holders do, because the owner cannot help one that the
// grant refuses. A release that is no longer granted does not count: this node is about to replace it.
func (s *session) noteRefusal() {
	r, instance, text := s.r, s.guest.Start.Launch.Instance, ""
	if request, _, isPending := s.pendingRequest(instance); isPending && instance != "" {
		_, err := custody.Verifier{View: r.cfg.State.View(), Vendor: r.cfg.Vendor}.Verify(instance, request.Evidence, request.Roots)
		if err != nil && !errors.Is(err, custody.ErrNotGranted) {
			text = err.Error()
		}
	}
	r.mu.Lock()
	mayDiffer := len(s.refusal)+len(text) > 0
	s.refusal = text
	r.mu.Unlock()
	if mayDiffer {
		r.cfg.OnChange()
	}
}

// eachAtOnce calls do for all items, askAtOnce at a time, and joins the errors.
func eachAtOnce[T any](items []T, do func(T) error) error {
	var group errgroup.Group
	group.SetLimit(askAtOnce)
	errs := make([]error, len(items))
	for i, item := range items {
		group.Go(func() error {
			defer panics.Contain(panics.Stream, func(err error) { errs[i] = err })
			errs[i] = do(item)
			return nil
		})
	}
	return errors.Join(append([]error{group.Wait()}, errs...)...)
}

// pendingRequest returns the guest's request, unless it has enough answers. It also returns who has answered.
func (s *session) pendingRequest(instance string) (request custody.Request, from []stmt.Key, isPending bool) {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if !s.needs(instance) {
		return request, nil, false
	}
	return s.requestFor(instance), s.state.Keys[instance], true
}

// askHolders asks this node's holders, and then the other nodes', until the guest has enough answers.
func (s *session) askHolders(ctx context.Context, instance string) error {
	r := s.r
	asking, enough := context.WithCancel(ctx)
	defer enough()
	ask := func(node stmt.Key) (err error) {
		request, from, isPending := s.pendingRequest(instance)
		if !isPending || slices.Contains(from, node) {
			return nil
		}
		var answer custody.Answer
		if node == r.self {
			answer, err = r.answerLocally(asking, request)
		} else {
			answer, err = r.askNode(asking, node, request)
		}
		if err == nil {
			err = s.deliver(ctx, instance, answer)
		}
		if _, _, isPending = s.pendingRequest(instance); !isPending {
			enough()
		} else if err != nil {
			return fmt.Errorf("%s: %w", node.Short(), err)
		}
		return nil
	}
	return errors.Join(ask(r.self), eachAtOnce(r.otherSources(instance), ask))
}

// otherSources returns the other nodes that may hold an instance's key: the voters first, because a replica may
// need their majority, and among them those that are known to hold it. A former keeper may be the last holder.
func (r *Relay) otherSources(instance string) []stmt.Key {
	view := r.cfg.State.View()
	spec, _ := view.Instance(instance)
	nodes := slices.Clone(r.cfg.Keepers(instance))
	r.mu.Lock()
	defer r.mu.Unlock()
	for node, l := range r.links { // any order: sorted below
		if _, heard := l.heard[instance]; heard && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	rank := func(node stmt.Key) (n int) {
		if !slices.Contains(spec.Voters, node) {
			n += 2
		}
		if l := r.links[node]; l == nil || !l.heard[instance].Holds {
			n++
		}
		return n
	}
	slices.SortFunc(nodes, func(a, b stmt.Key) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), a.Compare(b)) })
	return slices.DeleteFunc(nodes, func(node stmt.Key) bool { return node == r.self || !view.MayRun(&spec, node) })
}

// deliver gives the guest an answer, together with the marks that this node has by now.
func (s *session) deliver(ctx context.Context, instance string, a custody.Answer) error {
	_, _, wasPending := s.pendingRequest(instance)
	if marks := s.r.marks.of(instance); len(marks) > 0 && wasPending {
		// A key keeper that does not know the instance yet refuses them, and gets them with its next news.
		_, err := s.call(ctx, custody.Call{News: &custody.News{Marks: marks}})
		if _, refused := errors.AsType[refusal](err); err != nil && !refused {
			return err
		}
	}
	reply, err := s.call(ctx, custody.Call{Answer: &a})
	launch, from := s.guest.Start.Launch, reply.State.Keys[instance]
	if err == nil && wasPending && len(from) > 0 && (launch.IsKeeper() || reply.State.Unlocked) {
		s.r.mu.Lock()
		isFirst := !slices.Contains(s.announced, instance)
		if isFirst {
			s.announced = append(s.announced, instance)
		}
		s.r.mu.Unlock()
		if isFirst {
			s.r.cfg.OnUnlock(Unlock{instance, launch, from[:min(len(from), askAtOnce+1)]})
		}
	}
	return err
}

var errNoHolder = errors.New("no guest on this node has the key")

// answerLocally has a guest of this node answer a request, after it has learnt what this node knows of the asker.
func (r *Relay) answerLocally(ctx context.Context, request custody.Request) (custody.Answer, error) {
	err := errNoHolder
	for _, holder := range r.localHolders(request.Instance) {
		var reply custody.Reply
		news := r.newsOf(request.Instance, request.Evidence.Node)
		if _, err = holder.call(ctx, custody.Call{News: &news}); err == nil {
			reply, err = holder.call(ctx, custody.Call{Request: &request})
		}
		if err == nil && reply.Answer != nil {
			return *reply.Answer, nil
		}
	}
	return custody.Answer{}, cmp.Or(err, errNoHolder)
}
