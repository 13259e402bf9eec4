package des

import (
	"cmp"
	"crypto/ed25519"
	"encoding/binary"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/gossip"
	"github.com/formthefog/formation/sim/regions"
)

// Config configures a Sim. Zero fields get defaults.
type Config struct {
	Seed  uint64
	Nodes int
	Net   NetConfig
	// Node is the capacity of every node.
	Node crdt.Resources
	// Domains is the number of failure domains. With 0, each node is its own.
	Domains int
	// Live configures the failure detector.
	Live live.Config
	// SyncInterval is as in statesync.ReplicaConfig.
	SyncInterval      time.Duration
	TakeoverDelay     time.Duration
	Fsync, Boot, Stop Range // how long each takes
	// Drift is the largest rate error of a host's clock, in millionths.
	Drift int64
	// Copies must be true if hosts are cloned. Each host then has a run ID.
	Copies bool
	// KeepsCopies must be true if instances have standbys. Each node then offers to be one.
	KeepsCopies bool
	Mutant      Mutant // "": none
	// Cut, if not nil, is called between events, and ends the run by returning true.
	Cut func() bool
	// Watch, if not nil, receives what happens.
	Watch Watcher
}

func (c *Config) setDefaults() {
	c.Net.Delay = cmp.Or(c.Net.Delay, Range{5 * time.Millisecond, 60 * time.Millisecond})
	c.Fsync = cmp.Or(c.Fsync, Range{time.Millisecond, 10 * time.Millisecond})
	c.Boot = cmp.Or(c.Boot, Range{2 * time.Second, 8 * time.Second})
	c.Stop = cmp.Or(c.Stop, Range{500 * time.Millisecond, 2 * time.Second})
	if c.Net.Jitter == 0 {
		c.Net.Jitter = 0.5
		if c.Net.Regions {
			c.Net.Jitter = regions.Jitter
		}
	}
	c.SyncInterval = cmp.Or(c.SyncInterval, 20*time.Second)
	c.Node = cmp.Or(c.Node, crdt.Resources{CPUs: 8, Memory: 16 << 30, Disk: 200 << 30})
}

// Timing that matches production.
const (
	probeTick    = 250 * time.Millisecond // cmd/internal/node/replicas/reconcile
	probeTimeout = 2 * time.Second
	planDelay    = 5 * time.Millisecond // to wake the loop and plan
	refresh      = 15 * time.Second
	groupCommit  = 100 * time.Millisecond // statesync.Replica
	aloneAfter   = 5 * time.Second
	giveUpAfter  = 30 * time.Second
	redial       = 10 * time.Second // about how long p2p takes to find peers again
	sleepGap     = 5 * time.Second  // internal/boottime
)

// Sim is one simulated swarm.
type Sim struct {
	cfg          Config
	network      stmt.NetworkID
	root         stmt.Key
	rootKey      ed25519.PrivateKey
	now          time.Duration
	seq          uint64
	queue        eventQueue
	net          *network
	routers      *gossip.Routers
	pool         *statePool
	trace        trace
	nodes        []*node
	index        map[stmt.Key]int32
	genesis      []stmt.Verified
	members      map[stmt.ID]stmt.Key // the node that each member statement of genesis admits
	clogs        clogs
	owners       []*owner
	acked        []stmt.Verified
	submissions  []*submission
	lastCopy     *diskCopy // the last copy
	ranks        world.Ranks
	nodeLists    []nodeList
	checks       checks
	hasContracts bool     // some instance has a contract other than keep
	leased       []string // IDs of the leased instances
	watch        *watchState
	firsts       uint64
	resting      bool          // owners make no more changes
	healedAt     time.Duration // when the last split ended
	stopped      bool
	fetches      fetches
	packSizes    map[string]uint64 // pack sizes set by Weighs, in bytes
	versions     newerFields

	// Bad lists the first violations of invariants.
	Bad []Broken
	// Seen counts rare events by name. Scenario files list these names under "sometimes", so they
	// must not change.
	Seen map[string]int
}

// wallStart is the Unix time that wall clocks show when virtual time begins.
const wallStart = 1_767_225_600

// New returns a swarm of cfg.Nodes nodes that know each other. Boot starts them.
func New(cfg Config) *Sim {
	cfg.setDefaults()
	s := &Sim{
		cfg: cfg, index: map[stmt.Key]int32{}, members: map[stmt.ID]stmt.Key{}, trace: newTrace(), Seen: map[string]int{},
		net: newNetwork(cfg.Net, cfg.Seed), watch: newWatchState(cfg.Watch), checks: newChecks(), packSizes: map[string]uint64{},
		fetches:  fetches{holders: map[string][]int32{}, load: map[int32]float64{}, busy: map[int32]float64{}},
		versions: newerFields{spec: map[string][]byte{}, regs: map[registerID]stmt.ID{}},
	}
	s.net.ownDice = cfg.Mutant == OwnDice
	s.rootKey = s.deriveKey("root", 0)
	s.root = stmt.KeyOf(s.rootKey)
	s.network = stmt.NewNetworkID("sim", s.root)
	s.pool = newPool(s)
	s.routers = gossip.New(gossip.Production(), gossipEnv{s}, func(a, b int32) float64 { return gossip.Nearness(s.net.minDelay(a, b)) })
	for range cfg.Nodes {
		s.addNode()
	}
	return s
}

func (s *Sim) deriveKey(what string, i int) ed25519.PrivateKey {
	seed := make([]byte, 0, ed25519.SeedSize)
	h := chance.Draw(s.cfg.Seed, useKey, uint64(len(what)), uint64(what[0]), uint64(i))
	for w := range uint64(4) {
		seed = binary.LittleEndian.AppendUint64(seed, chance.Mix(h, w))
	}
	return ed25519.NewKeyFromSeed(seed)
}

// Now returns the virtual time.
func (s *Sim) Now() time.Duration { return s.now }

// Hash returns a hash of all events so far.
func (s *Sim) Hash() string { return s.trace.sum() }

// Events returns the number of events so far.
func (s *Sim) Events() uint64 { return s.trace.events }

// Nodes returns the number of nodes, up or not.
func (s *Sim) Nodes() int { return len(s.nodes) }

// Traffic returns what all nodes together have sent, by class.
func (s *Sim) Traffic() [Classes]Traffic { return s.net.total }

// Firsts returns how many gossip messages brought their receiver a new statement.
func (s *Sim) Firsts() uint64 { return s.firsts }

// Forks returns how often a shared state was copied, as a measure of work.
func (s *Sim) Forks() int { return s.pool.forks }

func (s *Sim) pushEvent(e event) {
	if e.at < s.now {
		s.engineError("an event in the past: %v", e.kind)
	}
	s.seq++
	e.seq = s.seq
	s.queue.push(e)
}

// Do schedules f to run after d.
func (s *Sim) Do(d time.Duration, f func()) {
	s.pushEvent(event{at: s.now + d, node: -1, kind: evDo, load: f})
}

const cutCheckEvery = 64

// Run advances virtual time by d, or less if the run is cut.
func (s *Sim) Run(d time.Duration) {
	end := s.now + d
	s.reportChanges()
	for k := 0; ; k++ {
		if at, more := s.queue.nextTime(); !more || at > end {
			break
		}
		if k%cutCheckEvery == 0 && s.Stopped() {
			return
		}
		s.runNextEvent()
	}
	s.now = end
	s.reportChanges()
	s.finishStalledSpreads()
}

// Stopped reports whether Config.Cut has ended the run.
func (s *Sim) Stopped() bool {
	s.stopped = s.stopped || s.cfg.Cut != nil && s.cfg.Cut()
	return s.stopped
}

// RunUntil advances time in steps until ok returns true. It returns the time that passed, and
// whether ok became true within limit.
func (s *Sim) RunUntil(limit, step time.Duration, ok func() bool) (time.Duration, bool) {
	began := s.now
	for !ok() {
		if s.now-began >= limit || s.stopped {
			return s.now - began, false
		}
		s.Run(step)
	}
	return s.now - began, true
}

func (s *Sim) runNextEvent() {
	e := s.queue.pop()
	s.now = e.at
	if e.node < 0 {
		s.trace.addEvent(&e)
		e.load.(func())()
		s.checkLeases()
		s.reportChanges()
		return
	}
	n := s.nodes[e.node]
	defer s.checkLeases()
	switch {
	case e.kind == evResume:
	case e.kind.isMessage():
		if s.clogs.holdBack(&e) || !n.isUp || n.isAsleep(s.now) || !s.net.canReach(e.from, e.node) {
			return
		}
	case !n.isUp || e.life != n.life:
		return
	}
	if n.resumesAt > s.now {
		e.at = n.resumesAt
		s.pushEvent(e)
		return
	}
	s.trace.addEvent(&e)
	n.handleEvent(&e)
	if s.watch != nil && !e.kind.isMessage() {
		s.reportNodeChanges(n)
	}
}

// Statements returns the number of statements made so far.
func (s *Sim) Statements() int { return len(s.pool.made) }

// Key returns the key of a node.
func (s *Sim) Key(i int) stmt.Key { return s.nodes[i].key }
