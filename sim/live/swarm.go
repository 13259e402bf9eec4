package live

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/metrics"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/live/internal/confidential"
)

// Config configures a Swarm. Nodes is required.
type Config struct {
	Nodes int
	Seed  uint64
	Net   NetConfig
	// Founders are the nodes that all others know at first, as from a ticket (default: 0, 1 and 2).
	// The first one publishes the admission of all owners.
	Founders []int
	// Logger returns the logger of a node. If it is nil, nothing is logged.
	Logger func(node int) *slog.Logger
}

// Swarm is a set of nodes and their network. Only the bubble's main goroutine may call its methods.
type Swarm struct {
	cfg   Config
	net   *network
	id    stmt.NetworkID
	root  ed25519.PrivateKey
	nodes []*node
	acked []stmt.Verified
	began time.Time
	fleet *confidential.Fleet // nil without a confidential instance
	// Seen counts what was done to the swarm, by name.
	Seen map[string]int
}

// MaxNodes limits a Swarm. Each node needs about a megabyte and a hundred goroutines.
const MaxNodes = 1000

const networkName = "live"

// lastDial is longer than any dial takes.
const lastDial = 2 * time.Minute

// inBubble runs f in a synctest bubble, and then sleeps for lastDial. The library's dials outlive
// their host until they time out, and time stops when the bubble's main goroutine ends.
func inBubble(t *testing.T, f func(t *testing.T)) {
	// The library's first byte count starts a goroutine that never ends. Start it outside the
	// bubble.
	metrics.NewBandwidthCounter().LogSentMessage(1)
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(lastDial)
		f(t)
	})
}

// Run calls f, in a new bubble, with a swarm whose nodes are not started yet. It stops the swarm
// afterwards.
func Run(t *testing.T, cfg Config, f func(t *testing.T, s *Swarm)) {
	inBubble(t, func(t *testing.T) {
		s, err := newSwarm(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := s.stop(); err != nil {
				t.Error(err)
			}
		}()
		f(t, s)
	})
}

func newSwarm(cfg Config) (*Swarm, error) {
	if cfg.Nodes < 2 || cfg.Nodes > MaxNodes {
		return nil, fmt.Errorf("live swarm of %d nodes: want 2 to %d", cfg.Nodes, MaxNodes)
	}
	if len(cfg.Founders) == 0 {
		cfg.Founders = []int{0, 1, 2}[:min(3, cfg.Nodes)]
	}
	s := &Swarm{cfg: cfg, began: time.Now(), Seen: map[string]int{}, net: newNetwork(cfg.Net, cfg.Nodes, cfg.Seed)}
	s.root = s.deriveKey("root", 0)
	s.id = stmt.NewNetworkID(networkName, stmt.KeyOf(s.root))
	for i := range cfg.Nodes {
		n, err := s.newNode(i)
		if err != nil {
			return nil, err
		}
		s.nodes = append(s.nodes, n)
	}
	return s, nil
}

func (s *Swarm) deriveKey(what string, i int) ed25519.PrivateKey { return keyOf(what, s.cfg.Seed, i) }

func keyOf(what string, of uint64, i int) ed25519.PrivateKey {
	b := binary.BigEndian.AppendUint64([]byte(what), of)
	seed := sha256.Sum256(binary.BigEndian.AppendUint64(b, uint64(i)))
	return ed25519.NewKeyFromSeed(seed[:])
}

// Now returns the swarm's age in virtual time.
func (s *Swarm) Now() time.Duration { return time.Since(s.began) }

// Nodes returns the number of nodes, up or not.
func (s *Swarm) Nodes() int { return len(s.nodes) }

// Start starts the given nodes, or all if none is given, with a pause of apart between two.
func (s *Swarm) Start(apart time.Duration, which ...int) error {
	if len(which) == 0 {
		which = s.allNodes()
	}
	for k, i := range which {
		if k > 0 && apart > 0 {
			s.Run(apart)
		}
		if err := s.nodes[i].start(); err != nil {
			return fmt.Errorf("start node %d: %w", i, err)
		}
		s.Seen["start"]++
	}
	return nil
}

// Run advances virtual time by d, and waits until all goroutines are idle.
func (s *Swarm) Run(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// RunUntil advances time in steps until ok returns true. It returns the time that passed, and
// whether ok became true within limit.
func (s *Swarm) RunUntil(limit, step time.Duration, ok func() bool) (time.Duration, bool) {
	began := s.Now()
	for !ok() {
		if s.Now()-began >= limit {
			return s.Now() - began, false
		}
		s.Run(step)
	}
	return s.Now() - began, true
}

// stop ends every node, and returns the errors of their goroutines.
func (s *Swarm) stop() error {
	for _, n := range s.nodes {
		n.cancel()
	}
	var errs []error
	for _, n := range s.nodes {
		errs = append(errs, n.awaitExit())
	}
	return errors.Join(errs...)
}

func (s *Swarm) allNodes() []int {
	out := make([]int, len(s.nodes))
	for i := range out {
		out[i] = i
	}
	return out
}

// Up returns the running nodes.
func (s *Swarm) Up() []int {
	return slices.DeleteFunc(s.allNodes(), func(i int) bool { return !s.nodes[i].up })
}

// authorAt returns the owner's author, with the statements that a node has.
func (s *Swarm) authorAt(at int) (*crdt.Author, error) {
	if !s.nodes[at].up {
		return nil, fmt.Errorf("node %d is down", at)
	}
	key := s.deriveKey("owner", 0)
	return authors.New(key, s.id, s.nodes[at].state.OwnerStatements(stmt.KeyOf(key)))
}

// Ship makes the owner submit a new instance to a node, which acknowledges it once it is on disk.
// It returns the instance's ID.
func (s *Swarm) Ship(at int, spec appspec.Spec) (string, error) {
	a, err := s.authorAt(at)
	if err != nil {
		return "", fmt.Errorf("ship: %w", err)
	}
	id, raws, err := a.Create(spec)
	if err != nil {
		return "", fmt.Errorf("ship: %w", err)
	}
	return id, s.submitToNode(at, raws)
}

// Set makes the owner change an instance through a node that knows it.
func (s *Swarm) Set(at int, id string, change func(*appspec.Spec)) error {
	a, err := s.authorAt(at)
	if err != nil {
		return fmt.Errorf("set: %w", err)
	}
	raws, err := a.Set(id, change)
	if err != nil {
		return fmt.Errorf("set: %w", err)
	}
	return s.submitToNode(at, raws)
}

func (s *Swarm) submitToNode(at int, raws [][]byte) error {
	if _, err := s.nodes[at].state.Submit(context.Background(), raws...); err != nil {
		return err
	}
	for _, raw := range raws {
		v, err := stmt.Check(raw, s.id)
		if err != nil {
			return err
		}
		s.acked = append(s.acked, v)
	}
	return nil
}

// Traffic returns what all nodes together have sent.
func (s *Swarm) Traffic() (sum Traffic) {
	s.net.withLock(func() {
		for _, t := range s.net.traffic {
			sum.Packets, sum.Bytes, sum.Lost = sum.Packets+t.Packets, sum.Bytes+t.Bytes, sum.Lost+t.Lost
		}
	})
	return sum
}
