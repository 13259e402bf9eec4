package variablekeys

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/framing"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Proto is the protocol between nodes, without the network's prefix. A stream carries one request and its answer.
const Proto = "variables/1"

type request struct {
	Instance appspec.DocID `cbor:"i"`
	Values   []stmt.ID     `cbor:"v"` // see variable.Sealed.ID
}

// answer has a key for each requested value, or zeros. A refusal has no keys.
type answer struct {
	Keys []stmt.ID `cbor:"k,omitempty"`
}

const (
	maxValues  = 1024 // in one request
	maxMessage = 40 * maxValues
	maxSources = 8
	askTimeout = 10 * time.Second
	// claimDelay is how long a node waits for the asker's claim, which may arrive after the request.
	claimDelay = 2 * time.Second
	claimPoll  = 10 * time.Millisecond
	// The pause after a failed round doubles. Only a rollback needs the keys of earlier releases, so those can wait longer.
	minPause, maxPause, maxEarlierPause = time.Second, 30 * time.Second, 30 * time.Minute
	// roundsBeforeHelp is the number of failed rounds after which a claim asks the owner for help.
	roundsBeforeHelp = 2
	sweepInterval    = time.Minute
)

// fetch is the search for the keys of one instance.
type fetch struct {
	generation uint64 // of the spec
	isUrgent   bool   // the release or its fallback lacks keys
	sources    []stmt.Key
	rounds     int // that have failed
	due        time.Time
	isRunning  bool
	isDone     bool // no key of this generation is missing
}

// update reports whether the search must begin anew.
func (f *fetch) update(spec *appspec.Spec, isUrgent bool, listSources func() []stmt.Key) bool {
	isNew := f.generation != spec.Generation || isUrgent && f.isDone
	if f.isUrgent = isUrgent; f.isDone && !isNew {
		return false
	}
	sources := listSources()
	if !isNew && slices.Equal(sources, f.sources) {
		return false
	}
	if isNew {
		f.generation, f.rounds, f.isDone = spec.Generation, 0, false
	}
	f.sources, f.due = sources, time.Time{}
	return true
}

func (f *fetch) isHopeful() bool { return len(f.sources) > 0 && f.rounds < roundsBeforeHelp }

// listSources returns the other nodes that may have an instance's keys: its hosts, its standbys, and those with its pack.
func listSources(w world.World, spec *appspec.Spec, self stmt.Key) []stmt.Key {
	all := append(lists.Map(w.Claims[spec.ID], func(c crdt.Claim) stmt.Key { return c.Node }), w.Standbys(spec)...)
	for i := range w.Nodes {
		if slices.Contains(w.Nodes[i].Holds, spec.Pack) {
			all = append(all, w.Nodes[i].Key)
		}
	}
	return lists.Filter(lists.Unique(all), func(k stmt.Key) bool { _, isDead := w.Dead[k]; return !isDead && k != self })
}

// Run requests, serves and forgets keys until ctx ends.
func (s *Store) Run(ctx context.Context) {
	s.cfg.Streams.Handle(Proto, s.handleStream)
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() {
		for wakeup.Sleep(ctx, sweepInterval) {
			s.sweep()
		}
	})
	for {
		if wait := s.startDueRounds(ctx, &work); !wakeup.WaitEither(ctx, s.wake, time.After(wait)) {
			return
		}
	}
}

// startDueRounds returns the time until the next round.
func (s *Store) startDueRounds(ctx context.Context, work *sync.WaitGroup) (wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wait = maxEarlierPause
	for instance, f := range s.fetches {
		if f.isRunning || f.isDone {
			continue
		} else if left := time.Until(f.due); left > 0 {
			wait = min(wait, left)
			continue
		}
		limit := maxEarlierPause
		if f.isUrgent {
			limit = maxPause
		}
		f.isRunning, f.due = true, time.Now().Add(min(minPause<<min(f.rounds, 16), limit))
		generation, sources := f.generation, pickSources(f.sources, f.rounds)
		work.Go(func() {
			defer panics.Contain(panics.Stream, nil)
			lacked, lacks := s.runRound(ctx, instance, sources)
			s.mu.Lock()
			if f.isRunning = false; f.generation == generation {
				f.rounds, f.isDone = f.rounds+1, !lacks
			}
			s.mu.Unlock()
			wakeup.Send(s.wake)
			if lacked {
				s.cfg.Changed()
			}
		})
	}
	return wait
}

// pickSources returns the nodes that one round asks. Later rounds reach the others.
func pickSources(all []stmt.Key, round int) []stmt.Key {
	if len(all) <= maxSources {
		return all
	}
	return slices.Concat(all, all)[round*maxSources%len(all):][:maxSources]
}

// runRound asks all sources at once, so that a frozen one delays nothing. It reports whether keys were missing before and after.
func (s *Store) runRound(ctx context.Context, instance string, sources []stmt.Key) (lacked, lacks bool) {
	v := s.cfg.View()
	spec, _ := v.Instance(instance)
	needed := listNeeded(v, &spec)
	missing := func() []variable.Sealed {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.listMissing(needed)
	}
	wanted := missing()
	if len(wanted) == 0 {
		return false, false
	}
	wanted = wanted[:min(len(wanted), maxValues)]
	asking, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var asks sync.WaitGroup
	for _, node := range sources {
		asks.Go(func() {
			keys, err := s.askNode(asking, node, instance, wanted)
			if err != nil && asking.Err() == nil {
				s.cfg.Logger.Debug("a node gives no keys of variables", "instance", instance, "peer", node, "err", err)
			}
			s.keepKeys(wanted, keys)
			if len(missing()) == 0 {
				cancel()
			}
		})
	}
	asks.Wait()
	return true, len(missing()) > 0
}

// keepKeys stores those of another node's keys that open their values.
func (s *Store) keepKeys(values []variable.Sealed, keys []stmt.ID) {
	isNew := false
	for n, key := range keys {
		if _, err := values[n].Open(variable.Key(key)); err != nil {
			continue
		}
		s.mu.Lock()
		if !s.renew(values[n]) {
			s.add(values[n].Instance, values[n].ID(), heldKey{key: variable.Key(key)})
			isNew = true
		}
		s.mu.Unlock()
	}
	if !isNew {
		return
	}
	s.cfg.Changed()
	if err := s.save(values[0].Instance); err != nil {
		s.cfg.Logger.Warn("the keys of variables will be requested again after a restart", "instance", values[0].Instance, "err", err)
	}
}

func (s *Store) askNode(ctx context.Context, node stmt.Key, instance string, values []variable.Sealed) ([]stmt.ID, error) {
	doc, err := appspec.ParseDocID(instance)
	if err != nil {
		return nil, err
	}
	c, err := s.cfg.Streams.Open(ctx, peer.ID(node.PeerID()), Proto)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var got answer
	if err = framing.Write(c, maxMessage, stmt.Marshal, request{doc, lists.Map(values, variable.Sealed.ID)}); err == nil {
		err = framing.Read(c, maxMessage, stmt.Unmarshal, &got)
	}
	if err == nil && len(got.Keys) != len(values) {
		return nil, errors.New("it refuses")
	} else if err != nil {
		return nil, err
	}
	return got.Keys, nil
}

func (s *Store) handleStream(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var ask request
	err := framing.Read(c, maxMessage, stmt.Unmarshal, &ask)
	if err == nil {
		var reply answer
		reply.Keys, err = s.findKeys(ctx, from, ask)
		err = errors.Join(err, framing.Write(c, maxMessage, stmt.Marshal, reply))
	}
	if err != nil {
		s.cfg.Logger.Debug("request for the keys of variables refused", "peer", from, "err", err)
	}
}

func (s *Store) findKeys(ctx context.Context, from peer.ID, ask request) ([]stmt.ID, error) {
	instance, keys := ask.Instance.String(), make([]stmt.ID, min(len(ask.Values), maxValues))
	s.mu.Lock()
	for n := range keys {
		keys[n] = stmt.ID(s.keys[instance][ask.Values[n]].key)
	}
	s.mu.Unlock()
	node, err := stmt.KeyOfPeerID(string(from))
	if err != nil {
		return nil, err
	}
	if hasAny := slices.ContainsFunc(keys, func(k stmt.ID) bool { return k != stmt.ID{} }); !hasAny || !s.awaitRight(ctx, node, instance) {
		return nil, fmt.Errorf("this node has no keys of %s for it", instance)
	}
	return keys, nil
}

// awaitRight reports whether a node runs an instance or stands by for it, now or within claimDelay.
func (s *Store) awaitRight(ctx context.Context, node stmt.Key, instance string) bool {
	ctx, cancel := context.WithTimeout(ctx, claimDelay)
	defer cancel()
	var judged *crdt.View
	for {
		if v := s.cfg.View(); v != judged {
			if spec, exists := v.Instance(instance); exists && s.cfg.World(v).NeedsRelease(&spec, node) {
				return true
			}
			judged = v
		}
		if !wakeup.Sleep(ctx, claimPoll) {
			return false
		}
	}
}
