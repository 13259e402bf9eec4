package des

import (
	"crypto/ed25519"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/gossip"
)

// node is one host and its daemon.
type node struct {
	sim         *Sim
	i           int32
	key         stmt.Key
	priv        ed25519.PrivateKey
	rng         *rand.Rand
	links       []int32 // the nodes that it dials, and that dial it
	formerPeers []int32 // peers that have not noticed yet that its daemon stopped

	// The host. Times are virtual.
	disk  disk
	vms   map[string]*vm
	packs map[string]*pack
	// received lists the packs that were ever complete here.
	received   map[string]bool
	clock      clock
	boots      int // raised when the host goes down
	isHostDown bool
	awakeAt    time.Duration // when the host last booted or resumed

	// The daemon. Times are virtual.
	isUp         bool
	life         uint32 // counts the daemon's starts
	startedAt    time.Duration
	resumesAt    time.Duration
	pauseIsSleep bool // the pause is a sleep of the host: messages are lost
	shared       *sharedState
	regs         *crdt.Registers

	// Its failure detector.
	detector        *live.Detector
	dead            map[stmt.Key]time.Duration
	deadVer         uint64 // raised when dead changes
	interest        []stmt.Key
	roster          *roster // the node list that the detector has, or is about to get
	isDetectorStale bool    // the detector lacks the current interest or roster
	ticks           int
	vias            map[int64]indirectProbe
	lastVia         int64

	// Its reconciler.
	lastInputs    planInputs // of the last plan, made or skipped
	lastPlan      *lastPlan  // nil before the first plan
	isSynced      bool       // since its start or last sleep
	isPlanDue     bool       // an evPlan is scheduled
	isSeekingPeer bool       // a search for a peer is scheduled
	isWriting     bool       // its own statements are being written
	mustReplan    bool       // plan again after that write
	wanted        []string   // packs to fetch
	timers        plan.Timers
	wakeAt        time.Duration
	isDraining    bool

	// Faults.
	isAbsent   bool           // it has not joined yet
	isGone     bool           // for good
	isNewer    bool           // the daemon is of the newer version
	staleView  *worldView     // for the mutant StaleViews
	wallOffset time.Duration  // sum of the wall clock's jumps
	isLiar     bool           // see Sim.Corrupt
	offer      crdt.Resources // zero: Config.Node

	// Sleep and synchronisation.
	steppedAt    time.Duration // host clock: the detector's last step
	actedAt      time.Duration // host clock: the daemon's last event
	wokeAt       time.Duration // host clock: the end of the last sleep; 0: none
	syncedAt     time.Duration // host clock: it has all that peers had then
	syncWantedAt time.Duration // when it began to look for a peer to synchronise with
	leases
	copier
}

func (s *Sim) addNode() *node {
	i := int32(len(s.nodes))
	n := &node{
		sim: s, i: i, priv: s.deriveKey("node", int(i)), rng: chance.Stream(s.cfg.Seed, useNode, uint64(i)),
		vms: map[string]*vm{}, packs: map[string]*pack{}, received: map[string]bool{}, parts: map[plan.Slot]*copyPart{},
	}
	n.key = stmt.KeyOf(n.priv)
	n.clock = clock{shows: longUp, ppm: s.clockDrift(i)}
	s.index[n.key] = i
	s.nodes = append(s.nodes, n)
	s.net.addNode()
	s.routers.Add(chance.Stream(s.cfg.Seed, useRouter, uint64(i)))
	n.drawLinks()
	return n
}

func (n *node) isAsleep(now time.Duration) bool { return n.pauseIsSleep && n.resumesAt > now }

// schedule queues an event for n after d. The event is dropped if the daemon restarts first.
func (n *node) schedule(d time.Duration, k eventKind, a, b int64, load any) {
	if n.sim.cfg.Mutant == IntoThePast && k == evSync {
		d = -time.Nanosecond
	}
	n.sim.pushEvent(event{at: n.sim.now + d, node: n.i, kind: k, life: n.life, a: a, b: b, load: load})
}

func (n *node) startDaemon(ready bool) {
	s := n.sim
	n.life++
	n.isUp, n.startedAt, n.resumesAt, n.pauseIsSleep = true, s.now, 0, false
	n.disk.tail = n.disk.tail[:n.disk.synced:n.disk.synced]
	n.disk.flushScheduled = false
	if n.regs == nil {
		n.regs = n.newRegisters(n.disk.epoch)
	}
	n.regs.SetRunID(n.runID())
	n.detector = live.New(n.key, s.liveConfig(), chance.Draw(s.cfg.Seed, useDetector, uint64(n.i), uint64(n.life)))
	n.dead, n.deadVer, n.interest = map[stmt.Key]time.Duration{}, n.deadVer+1, nil
	n.ticks, n.vias, n.isDetectorStale, n.lastInputs, n.lastPlan = 0, map[int64]indirectProbe{}, true, planInputs{}, nil
	n.isSynced, n.isSeekingPeer, n.isPlanDue, n.isWriting, n.mustReplan, n.wakeAt = ready, false, false, false, false, 0
	n.steppedAt, n.actedAt, n.wokeAt, n.syncedAt, n.syncWantedAt = n.bootTime(), n.bootTime(), 0, 0, s.now
	n.startLeases()
	n.startCopier()
	n.timers = plan.Remember(n.planWorld(), n.key, n.vmStatus())
	n.schedule(time.Duration(n.rng.Int64N(int64(probeTick))), evTick, 0, 0, nil)
	n.schedule(time.Duration(n.rng.Int64N(int64(s.cfg.SyncInterval))), evSync, -1, 0, nil)
	n.schedule(time.Duration(n.rng.Int64N(int64(refresh))), evRefresh, 0, 0, nil)
	n.requestPlan()
	n.connectAfterStart(ready)
	if !ready {
		n.scheduleInitialSyncs()
	}
}

// noticeSleep detects that the daemon slept. It then stops planning until it has synchronised again
// (cmd/internal/node/replicas/reconcile).
func (n *node) noticeSleep() {
	now := n.bootTime()
	slept := now-n.actedAt > sleepGap
	n.actedAt = now
	if !slept {
		return
	}
	n.sim.Seen["a sleep was noticed"]++
	n.wokeAt = now
	if n.sim.cfg.Mutant == NoResync {
		return
	}
	n.timers = n.timers.Awake()
	clear(n.dead)
	n.deadVer, n.isSynced, n.syncWantedAt, n.lastInputs, n.lastPlan = n.deadVer+1, false, n.sim.now, planInputs{}, nil
	n.scheduleInitialSyncs()
	n.requestPlan()
}

// stopDaemon ends the daemon. If machine is true, the host and its VMs go down too.
func (n *node) stopDaemon(machine bool) {
	n.stopFetching()
	n.isUp = false
	n.dropOffSilently()
	n.sim.pool.releaseState(n.shared)
	n.shared, n.regs = nil, nil
	n.sim.resubmitUnacknowledged(n.i)
	if machine {
		for _, v := range n.vms { // any order: all of them
			v.run, v.downAt, v.leaseEndsAt = false, 0, 0
		}
		n.boots, n.isHostDown = n.boots+1, true
	}
}

func (n *node) handleEvent(e *event) {
	n.noticeSleep()
	switch e.kind {
	case evTick:
		n.tickDetector()
	case evPlan:
		n.reconcileOnce()
	case evCommitted:
		n.finishCommit(e.load.(*pendingCommit))
	case evFlush:
		if n.disk.flushScheduled = false; !n.crashIfDiskFull() {
			n.disk.synced = len(n.disk.tail)
		}
	case evSync:
		n.syncWithPeer(int32(e.a))
	case evWake:
		if n.wakeAt == e.at {
			n.requestPlan()
		}
	case evRefresh:
		n.schedule(refresh, evRefresh, 0, 0, nil)
		n.requestPlan()
	case evVM:
		n.requestPlan()
	case evPack:
		n.startDueFetches()
		n.requestPlan()
	case evViaEnd:
		n.failIndirectProbe(e.a)
	case evResume:
	case evExtend:
		n.applyExtension(e.load.(leasing.Extension))
	case evKept:
		n.finishVotesWrite(e.load.(*votesWrite))
	case evAsk:
		n.answerLeaseRequest(e)
	case evVote:
		n.receiveVote(e.load.(*leaseVote))
	case evCopyTick:
		n.tickCopies()
	case evCopyMessage:
		e.load.(func())()
		n.reportCopies()
	case evGossip:
		n.receiveGossip(e)
	case evHint, evControl, evBeat:
		n.sim.routers.Handle(n.sim.now, e.load.(gossip.Packet))
	case evDial:
		n.dialPeer(int32(e.a), e.b)
	case evGive:
		n.receiveSyncResult(e)
	case evPing, evEcho, evVia, evViaEcho:
		n.handleProbeMessage(e)
	}
}

// requestPlan makes the reconciler's loop run soon.
func (n *node) requestPlan() {
	if n.isWriting {
		n.mustReplan = true
		return
	}
	if !n.isPlanDue {
		n.isPlanDue = true
		n.schedule(planDelay, evPlan, 0, 0, nil)
	}
}

// pendingCommit is a write of a node's own statements, and what to do after it.
type pendingCommit struct {
	news []stmt.Verified
	upTo int
	then func()
}

// commitStatements merges statements that n made or that an owner submitted. It writes them to
// disk, publishes the new ones, and calls then. It returns the errors of the statements that were
// not merged.
func (n *node) commitStatements(vs []stmt.Verified, then func()) error {
	for _, v := range vs {
		n.sim.pool.addVerified(v)
	}
	out := n.mergeBatch(newBatch(vs))
	for i, err := range out.errs {
		if err != nil && !crdt.Transient(err) {
			n.sim.reportBroken(Believed, "%v: its own %s statement is refused: %v", n, vs[i].Statement().Kind, err)
		}
	}
	if n.sim.cfg.Mutant == AckBeforeSync && then != nil {
		then()
		then = nil
	}
	n.disk.epoch = max(n.disk.epoch, n.regs.Epoch()) // on disk before the epoch's first statement
	c := &pendingCommit{news: out.news, upTo: len(n.disk.tail), then: then}
	n.schedule(n.fsyncTime(), evCommitted, int64(c.upTo), int64(len(vs)), c)
	return errors.Join(out.errs...)
}

func (n *node) finishCommit(c *pendingCommit) {
	if n.crashIfDiskFull() {
		return
	}
	n.disk.synced = max(n.disk.synced, c.upTo)
	n.trackNewerFields(c.news)
	n.sim.trackStatements(n, c.news)
	for vs := range slices.Chunk(c.news, gossipBatch) {
		n.publishBatch(newBatch(vs))
	}
	if c.then != nil {
		c.then()
	}
}

// mergeBatch merges a batch, and appends the new statements to the log.
func (n *node) mergeBatch(b batch) mergeResult {
	before := n.shared.id
	b = n.mutateBatch(b)
	h, out := n.sim.pool.applyBatch(n.shared, b)
	n.shared = h
	n.sim.trackArrivals(n, b, out.errs)
	n.disk.tail = append(n.disk.tail, out.news...)
	for _, v := range out.news {
		id := v.Statement().ID
		n.sim.trace.addResult(id[:8])
	}
	if h.id != before {
		n.requestPlan()
	}
	return out
}

func (n *node) receiveBatch(b batch) mergeResult {
	out := n.mergeBatch(b)
	if len(out.news) > 0 && !n.disk.flushScheduled {
		n.disk.flushScheduled = true
		n.schedule(groupCommit, evFlush, 0, 0, nil)
	}
	for i, v := range b.vs {
		if v.Statement().Author != n.key || n.isLiar || n.regs.YieldedToTwin() {
			continue
		}
		vs, err := n.regs.Notice(n.shared.state, v, out.errs[i])
		if err != nil {
			n.sim.engineError("%v: registers: %v", n, err)
		}
		if len(vs) > 0 {
			n.sim.Seen["a node found newer registers of itself"]++
			n.commitStatements(vs, nil)
		}
		if n.regs.YieldedToTwin() {
			n.sim.Do(0, func() { n.sim.retireTwin(n) })
		}
	}
	return out
}

func (n *node) String() string { return "n" + strconv.Itoa(int(n.i)) }
