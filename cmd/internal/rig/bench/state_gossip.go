package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

const (
	gossipSettle  = 20 * time.Second // for the hosts to discover each other
	gossipTurns   = 40               // one-second turns of statements and of the same bytes
	gossipQuiet   = 3 * time.Second
	gossipTimeout = 30 * time.Second // a message that takes longer counts as lost
	bareTopic     = "bare"
)

// benchSwarm is a set of nodes with state replicas in this process.
type benchSwarm struct {
	hosts []*benchNode

	mu      sync.Mutex
	sent    map[messageID]time.Time // time of publication
	arrived map[messageID]map[int]time.Duration
	msgs    [][]byte // published by the replicas, to be replayed on bareTopic
}

// messageID identifies a message that was published by a replica or on bareTopic.
type messageID struct {
	bare bool
	hash [32]byte
}

func messageOf(topic string, msg []byte) messageID {
	return messageID{topic == bareTopic, sha256.Sum256(msg)}
}

// benchNode wraps a p2p.Node as a replica's Gossip, and records when messages pass.
type benchNode struct {
	*p2p.Node
	swarm *benchSwarm
	n     int
	r     *statesync.Replica
}

func (h *benchNode) Publish(ctx context.Context, topic string, msg []byte) error {
	h.swarm.mu.Lock()
	h.swarm.sent[messageOf(topic, msg)] = time.Now()
	if topic != bareTopic {
		h.swarm.msgs = append(h.swarm.msgs, msg)
	}
	h.swarm.mu.Unlock()
	return h.Node.Publish(ctx, topic, msg)
}

func (h *benchNode) Subscribe(ctx context.Context, topic string, validate func(context.Context, peer.ID, []byte) bool) error {
	return h.Node.Subscribe(ctx, topic, func(ctx context.Context, from peer.ID, msg []byte) bool {
		ok := validate(ctx, from, msg)
		if ok {
			h.swarm.recordArrival(h.n, messageOf(topic, msg))
		}
		return ok
	})
}

func (s *benchSwarm) recordArrival(node int, id messageID) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ours := s.sent[id]
	if !ours {
		return
	}
	if s.arrived[id] == nil {
		s.arrived[id] = map[int]time.Duration{}
	}
	if _, again := s.arrived[id][node]; !again {
		s.arrived[id][node] = now.Sub(at)
	}
}

// awaitDelivery waits until every message has reached every host, at most gossipTimeout.
func (s *benchSwarm) awaitDelivery(ctx context.Context) error {
	for end := time.Now().Add(gossipTimeout); time.Now().Before(end); {
		if err := sleepContext(ctx, 100*time.Millisecond); err != nil {
			return err
		}
		s.mu.Lock()
		missing := 0
		for id := range s.sent {
			missing += len(s.hosts) - 1 - len(s.arrived[id])
		}
		s.mu.Unlock()
		if missing == 0 {
			return nil
		}
	}
	return nil
}

// deliveries lists the delays of delivered messages in seconds, and counts the missing ones.
type deliveries struct {
	delays  []float64
	missing int
}

// takeDeliveries returns the deliveries since its last call.
func (s *benchSwarm) takeDeliveries() (merged, bare deliveries) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id := range s.sent {
		d := &merged
		if id.bare {
			d = &bare
		}
		for _, delay := range s.arrived[id] {
			d.delays = append(d.delays, delay.Seconds())
		}
		d.missing += len(s.hosts) - 1 - len(s.arrived[id])
	}
	s.sent, s.arrived = map[messageID]time.Time{}, map[messageID]map[int]time.Duration{}
	return merged, bare
}

// staleRecordCounts returns, for each host, the number of nodes whose latest record it lacks.
func (s *benchSwarm) staleRecordCounts() []int {
	out := make([]int, len(s.hosts))
	for i, h := range s.hosts {
		v := h.r.View()
		for _, o := range s.hosts {
			key := stmt.KeyOf(stateKey("node", o.n))
			want, _ := o.r.View().Node(key)
			got, _ := v.Node(key)
			if got.Epoch != want.Epoch || got.Seq != want.Seq {
				out[i]++
			}
		}
	}
	return out
}

// admitEveryone admits every connection; the statements decide membership.
type admitEveryone struct{}

func (admitEveryone) Hello(peer.ID) ([]byte, error)                        { return nil, nil }
func (admitEveryone) Admit(context.Context, peer.ID, []byte) (bool, error) { return false, nil }
func (admitEveryone) Gone(peer.ID)                                         {}

// startSwarm runs n nodes on loopback that know each other as members, until e ends.
func startSwarm(ctx context.Context, e *env, n int, interval time.Duration) (*benchSwarm, error) {
	w := newStateWorld()
	members, err := w.admitAll(0, n)
	if err != nil {
		return nil, err
	}
	s := &benchSwarm{sent: map[messageID]time.Time{}, arrived: map[messageID]map[int]time.Duration{}}
	ctx, cancel := context.WithCancel(ctx)
	var running errgroup.Group
	e.atEnd(func() error {
		cancel()
		return running.Wait()
	})
	var bootstrap []string
	for i := range n {
		node, err := p2p.New(p2p.Config{
			Key: stateKey("node", i), Network: "bench", Listen: []string{"/ip4/127.0.0.1/tcp/0"}, Bootstrap: bootstrap, Admission: admitEveryone{},
		})
		if err != nil {
			return nil, err
		}
		h := &benchNode{Node: node, swarm: s, n: i}
		running.Go(func() error { return node.Run(ctx) })
		if !wakeup.WaitAtMost(time.Minute, node.Ready()) {
			return nil, errors.New("a node is not ready within a minute")
		}
		if len(bootstrap) < 8 {
			bootstrap = append(bootstrap, node.Addrs()[0])
		}
		cfg := w.replicaConfig(i, filepath.Join(e.Dir, fmt.Sprint("replica-", i)))
		cfg.Gossip, cfg.Streams, cfg.SyncInterval = h, node, interval
		if h.r, err = statesync.Open(cfg); err != nil {
			return nil, err
		}
		if _, err := h.r.Submit(ctx, members...); err != nil {
			return nil, errors.Join(err, h.r.Close())
		}
		running.Go(func() error { return h.r.Run(ctx) })
		if err := h.Subscribe(ctx, bareTopic, func(context.Context, peer.ID, []byte) bool { return true }); err != nil {
			return nil, err
		}
		s.hosts = append(s.hosts, h)
	}
	return s, nil
}

// atRate calls f n times, rate times a second.
func atRate(ctx context.Context, rate, n int, f func(i int) error) error {
	tick := time.NewTicker(time.Second / time.Duration(rate))
	defer tick.Stop()
	for i := range n {
		if !wakeup.Wait(ctx, tick.C) {
			return ctx.Err()
		}
		if err := f(i); err != nil {
			return err
		}
	}
	return nil
}

// publishRecords has the nodes publish new records in turn, at a total rate per second.
func (s *benchSwarm) publishRecords(ctx context.Context, rate int, window time.Duration) error {
	return atRate(ctx, rate, rate*int(window/time.Second), func(i int) error {
		return s.hosts[i%len(s.hosts)].r.SetNode(ctx, crdt.Node{
			Version: fmt.Sprint(time.Now().UnixNano()), Region: "eu-1", Total: crdt.Resources{CPUs: 8, Memory: 32 << 30, Disk: 1 << 40},
		})
	})
}

// replayBare publishes the replicas' messages again on bareTopic, at the given rate.
func (s *benchSwarm) replayBare(ctx context.Context, rate int) error {
	s.mu.Lock()
	msgs := s.msgs
	s.msgs = nil
	s.mu.Unlock()
	return atRate(ctx, rate, len(msgs), func(i int) error {
		return s.hosts[i%len(s.hosts)].Publish(ctx, bareTopic, msgs[i])
	})
}

// measureGossip alternately times statements until they are merged everywhere, and the same bytes
// until plain gossip has delivered them.
func measureGossip(ctx context.Context, e *env) (map[string]float64, error) {
	const hosts, rate = 60, 20
	e.logf("%d hosts at %d statements a second", hosts, rate)
	s, err := startSwarm(ctx, e, hosts, 0)
	if err != nil {
		return nil, err
	}
	if err := sleepContext(ctx, gossipSettle); err != nil {
		return nil, err
	}
	if err := s.publishRecords(ctx, rate, 2*time.Second); err != nil { // the nodes' first registers
		return nil, err
	}
	if err := errors.Join(s.awaitDelivery(ctx), s.replayBare(ctx, rate), s.awaitDelivery(ctx)); err != nil {
		return nil, err
	}
	s.takeDeliveries()
	// Alternate every second and pool the results, so that a stall affects both kinds.
	for range gossipTurns {
		if err := errors.Join(s.publishRecords(ctx, rate, time.Second), s.replayBare(ctx, rate)); err != nil {
			return nil, err
		}
	}
	if err := s.awaitDelivery(ctx); err != nil {
		return nil, err
	}
	merged, bare := s.takeDeliveries()
	if len(merged.delays) == 0 || len(bare.delays) == 0 {
		return nil, errors.New("nothing was delivered")
	}
	lost := 0
	for _, lacks := range s.staleRecordCounts() {
		lost += lacks
	}
	for _, d := range []struct {
		of string
		deliveries
	}{{"statements", merged}, {"bare", bare}} {
		e.logf("%s: %d deliveries, p50 %.1f ms, p90 %.1f ms, p99 %.1f ms, %d not by gossip", d.of, len(d.delays),
			1e3*quantile(d.delays, .5), 1e3*quantile(d.delays, .9), 1e3*quantile(d.delays, .99), d.missing)
	}
	return map[string]float64{
		"state-gossip-60-p99":  quantile(merged.delays, .99) / quantile(bare.delays, .99),
		"state-gossip-60-lost": float64(lost),
	}, nil
}

// measureStale publishes more statements than two cores can handle, and counts the stores that
// still lack one after a round of anti-entropy.
func measureStale(ctx context.Context, e *env) (map[string]float64, error) {
	const hosts, rate, interval = 30, 200, 10 * time.Second
	e.logf("%d hosts at %d statements a second", hosts, rate)
	s, err := startSwarm(ctx, e, hosts, interval)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(sleepContext(ctx, gossipSettle), s.publishRecords(ctx, rate, 10*time.Second)); err != nil {
		return nil, err
	}
	// Every node starts a session within 1.5 intervals.
	if err := sleepContext(ctx, interval*3/2+gossipQuiet); err != nil {
		return nil, err
	}
	merged, _ := s.takeDeliveries()
	stale := lists.Filter(s.staleRecordCounts(), func(lacks int) bool { return lacks > 0 })
	e.logf("gossip left out %d deliveries", merged.missing)
	return map[string]float64{"state-gossip-30-stale": float64(len(stale))}, nil
}

func quantile(values []float64, q float64) float64 {
	s := slices.Sorted(slices.Values(values))
	return s[min(int(q*float64(len(s))), len(s)-1)]
}
