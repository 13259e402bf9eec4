package des

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
)

// A pack is fetched from up to maxSources reachable nodes that have all of it. Each source shares
// its uplink among its fetchers, and each fetcher shares its downlink among its fetches. If a
// source goes away, the fetch keeps what it has and continues from another.
//
// Real fetches are faster, because fetchers also serve the parts that they have. The bandwidth is
// an assumption, since no figures are published for such fleets: that of a server in a data centre,
// 1 Gbit/s each way.
const (
	uplink     = 125_000_000 // bytes a second
	downlink   = 125_000_000
	maxSources = 8
	// maxFetches is how many packs a node fetches at once (cmd/internal/node/replicas/reconcile).
	maxFetches = 2
	// fetchStep is the longest that a fetch takes to notice a new or lost source.
	fetchStep = time.Second
	// stallTimeout ends an attempt that receives nothing (p2p/exchange). The pause between attempts
	// is from retryMin to retryMax (cmd/internal/node/replicas/reconcile).
	stallTimeout = 10 * time.Second
	retryMin     = time.Second
	retryMax     = time.Minute
	// packLease is how long a node at least keeps a pack that was shipped to it (cmd/internal/node/replicas/reconcile).
	packLease = 30 * time.Minute
)

// pack is a complete or partial pack on a node. It outlives the daemon.
type pack struct {
	isComplete bool
	got        float64       // bytes fetched so far
	fetched    bool          // and no replica has used it yet; for the Watcher
	keepUntil  time.Duration // kept until then, wanted or not

	attempts int           // failed attempts
	retryAt  time.Duration // when the next attempt may start
	download *download     // nil unless a fetch is running
}

// download is a fetch in progress.
type download struct {
	n          *node
	name       string
	pack       *pack
	size       float64
	opensAt    time.Duration // no data arrives before that
	lastDataAt time.Duration // when data last arrived
	received   float64       // bytes received in all attempts
	sources    []int32
	rate       float64 // bytes a second
}

// fetches is the state of all nodes' fetches.
type fetches struct {
	holders map[string][]int32 // nodes with the complete pack, sorted
	active  []*download        // in the order of their start
	at      time.Duration      // progress is accounted up to this time
	ver     uint64             // identifies the scheduled update
	load    map[int32]float64  // scratch: fetchers per source
	busy    map[int32]float64  // scratch: fetches per node
}

func (n *node) addPack(name string) *pack {
	f := &n.sim.fetches
	if at, has := slices.BinarySearch(f.holders[name], n.i); !has {
		f.holders[name] = slices.Insert(f.holders[name], at, n.i)
	}
	n.received[name] = true
	p := n.packs[name]
	if p == nil {
		p = &pack{}
		n.packs[name] = p
	}
	if p.download != nil {
		p.download.endDownload()
	}
	p.isComplete, p.attempts = true, 0
	return p
}

func (n *node) dropPack(name string) {
	p, f := n.packs[name], &n.sim.fetches
	delete(n.packs, name)
	if at, has := slices.BinarySearch(f.holders[name], n.i); has {
		f.holders[name] = slices.Delete(f.holders[name], at, at+1)
	}
	if p.download != nil {
		p.download.endDownload()
	}
}

func (n *node) receiveShippedPack(name string) {
	p := n.addPack(name)
	p.keepUntil = n.sim.now + packLease
	n.requestPlan()
}

// setWantedPacks starts to fetch the packs in want, and drops those that are neither in keep nor
// leased.
func (n *node) setWantedPacks(want, keep []string) {
	n.wanted = want
	for _, name := range slices.Sorted(maps.Keys(n.packs)) {
		if _, kept := slices.BinarySearch(keep, name); !kept && n.packs[name].keepUntil <= n.sim.now {
			n.dropPack(name)
		}
	}
	n.startDueFetches()
}

func (n *node) startDueFetches() {
	open := lists.CountValues(n.packs, func(p *pack) bool { return p.download != nil })
	for _, name := range n.wanted {
		p := n.packs[name]
		switch {
		case open == maxFetches:
			return
		case p == nil:
			p = &pack{}
			n.packs[name] = p
		case p.isComplete || p.download != nil:
			continue
		case n.sim.now < p.retryAt:
			n.schedule(p.retryAt-n.sim.now, evPack, 0, 0, nil)
			continue
		}
		open++
		n.sim.startDownload(&download{n: n, name: name, pack: p, size: float64(n.sim.packSize(name))})
	}
}

func (s *Sim) startDownload(p *download) {
	s.advanceFetches()
	p.opensAt, p.lastDataAt, p.received = s.now, s.now, p.pack.got
	if from := s.pickSources(p, nil); len(from) > 0 {
		p.opensAt += setupRoundTrips * 2 * s.net.minDelay(p.n.i, from[0])
	}
	p.pack.download = p
	s.fetches.active = append(s.fetches.active, p)
	s.shareBandwidth()
}

func (p *download) endDownload() {
	f := &p.n.sim.fetches
	f.active = slices.DeleteFunc(f.active, func(o *download) bool { return o == p })
	p.pack.download = nil
}

func (n *node) stopFetching() {
	n.wanted = nil
	for _, name := range slices.Sorted(maps.Keys(n.packs)) {
		p := n.packs[name]
		if p.attempts, p.retryAt = 0, 0; p.download != nil {
			n.sim.advanceFetches()
			if p.download != nil {
				p.download.endDownload()
			}
		}
	}
}

// advanceFetches accounts for the bytes that arrived since its last call.
func (s *Sim) advanceFetches() {
	f := &s.fetches
	d := (s.now - f.at).Seconds()
	f.at = s.now
	if d == 0 {
		return
	}
	for _, p := range slices.Clone(f.active) {
		if p.rate == 0 {
			p.failIfStalled()
			continue
		}
		more := min(p.rate*d, p.size-p.pack.got)
		p.pack.got, p.received, p.lastDataAt = p.pack.got+more, p.received+more, s.now
		if p.pack.got >= p.size-1 {
			p.completeDownload()
		}
	}
}

func (p *download) completeDownload() {
	n := p.n
	if p.received > p.size+1 {
		n.sim.reportBroken(FetchedOnce, "%v: received %.0f bytes for a pack of %.0f", n, p.received, p.size)
	}
	p.endDownload()
	n.addPack(p.name).fetched = true
	n.sim.Seen["a pack was fetched"]++
	n.schedule(0, evPack, 0, 0, nil)
}

func (p *download) failIfStalled() {
	s, n := p.n.sim, p.n
	if !n.isWorking() {
		p.lastDataAt = s.now // a frozen daemon does not time out
	}
	if s.now-p.lastDataAt < stallTimeout {
		return
	}
	p.endDownload()
	p.pack.retryAt = s.now + min(retryMin<<min(p.pack.attempts, 10), retryMax)
	p.pack.attempts++
	s.Seen["a fetch found nobody to fetch from"]++
	n.schedule(0, evPack, 0, 0, nil)
	s.reshipPack(p.name)
}

func (n *node) isWorking() bool { return n.isUp && n.resumesAt <= n.sim.now }

// shareBandwidth sets the rate of each fetch, and schedules the next update.
func (s *Sim) shareBandwidth() {
	f := &s.fetches
	clear(f.load)
	clear(f.busy)
	for _, p := range f.active {
		before := p.sources
		if p.sources = s.pickSources(p, before); len(p.sources) > 0 {
			f.busy[p.n.i]++
		}
		for _, h := range p.sources {
			f.load[h]++
		}
		p.noteLostSources(before)
	}
	wait := fetchStep
	for _, p := range f.active {
		if p.rate = 0; p.opensAt > s.now {
			wait = min(wait, p.opensAt-s.now)
			continue
		}
		for _, h := range p.sources {
			p.rate += uplink / f.load[h]
		}
		if p.rate = min(p.rate, downlink/max(f.busy[p.n.i], 1)); p.rate > 0 {
			wait = min(wait, time.Duration((p.size-p.pack.got)/p.rate*float64(time.Second))+time.Microsecond)
		}
	}
	f.ver++
	ver := f.ver
	if len(f.active) > 0 {
		s.Do(wait, func() {
			if ver == f.ver {
				s.advanceFetches()
				s.shareBandwidth()
			}
		})
	}
}

// setupRoundTrips is the number of round trips before the first bytes: for the holders, the pack's
// root, and the data.
const setupRoundTrips = 3

// pickSources returns the nodes that serve a fetch now: its previous sources, and then others. Each
// fetcher has its own order, so that not all ask the same nodes.
func (s *Sim) pickSources(p *download, before []int32) (to []int32) {
	if p.opensAt > s.now || !p.n.isWorking() || s.clogs.isClogged(p.n.i) {
		return nil
	}
	add := func(h int32) {
		if o := s.nodes[h]; len(to) < maxSources && o.isWorking() && !s.clogs.isClogged(h) && s.net.canReachBothWays(p.n.i, h) && !slices.Contains(to, h) {
			to = append(to, h)
		}
	}
	holders := s.fetches.holders[p.name]
	for _, h := range before {
		if _, still := slices.BinarySearch(holders, h); still {
			add(h)
		}
	}
	at, _ := slices.BinarySearch(holders, p.n.i)
	for k := range holders {
		add(holders[(at+k)%len(holders)])
	}
	return to
}

func (p *download) noteLostSources(before []int32) {
	lost := slices.ContainsFunc(before, func(h int32) bool { return !slices.Contains(p.sources, h) })
	if !lost || p.pack.got == 0 || !p.n.isWorking() {
		return
	}
	s := p.n.sim
	s.Seen["a fetch lost a source"]++
	if len(p.sources) > 0 {
		s.Seen["a fetch went on from another"]++
	}
	if s.cfg.Mutant == ForgetsParts {
		p.pack.got = 0
	}
}

// reshipPack makes the owner ship a pack again if all nodes that had it are gone for good.
func (s *Sim) reshipPack(name string) {
	up := s.Honest()
	if slices.ContainsFunc(s.fetches.holders[name], func(h int32) bool { return !s.nodes[h].isGone }) || len(up) == 0 {
		return
	}
	s.Seen["an owner brought a pack again"]++
	rng := chance.Stream(s.cfg.Seed, useBring, uint64(s.Seen["an owner brought a pack again"]))
	s.nodes[up[rng.IntN(len(up))]].receiveShippedPack(name)
}

func (n *node) packStatus() map[string]plan.PackStatus {
	if len(n.packs) == 0 {
		return nil
	}
	out := make(map[string]plan.PackStatus, len(n.packs))
	for name, p := range n.packs { // any order: into a map
		st := plan.PackStatus{Attempts: p.attempts}
		switch {
		case p.isComplete, n.sim.cfg.Mutant == RunsWithoutPack:
			st = plan.PackStatus{State: plan.Complete}
		case p.download != nil:
			st.State = plan.Fetching
		case p.attempts > 0:
			st.State, st.Reason = plan.Failed, "nobody to fetch from"
		}
		out[name] = st
	}
	return out
}

// checkPackArrived checks that the pack that a VM boots from has reached its node.
func (n *node) checkPackArrived(v *vm) {
	if !n.received[v.Pack] {
		n.sim.reportBroken(PackBeforeRun, "%v: %.8s/%d boots from a pack that never reached the node", n, v.Slot.Instance, v.Slot.Slot)
	}
}

func (p *pack) stateCode() uint64 {
	switch {
	case p.isComplete:
		return 1
	case p.download != nil:
		return 2
	}
	return 3 + uint64(p.attempts)
}

func (n *node) completePacks() []string {
	return lists.Filter(slices.Sorted(maps.Keys(n.packs)), func(name string) bool { return n.packs[name].isComplete })
}

// Holders returns the nodes that are up, have the complete pack, and pass the filter.
func (s *Sim) Holders(name string, of func(i int) bool) (out []int) {
	for _, h := range s.fetches.holders[name] {
		if s.nodes[h].isUp && of(int(h)) {
			out = append(out, int(h))
		}
	}
	return out
}

// The range of random pack sizes.
const (
	leastPack = 16 << 20
	mostPack  = 1 << 30
)

// Weighs sets the size of a pack.
func (s *Sim) Weighs(name string, bytes uint64) {
	s.packSizes[name] = bytes
}

// packSize returns the size of a pack. Unless Weighs has set it, it is random and log-uniform.
func (s *Sim) packSize(name string) uint64 {
	if bytes, said := s.packSizes[name]; said {
		return bytes
	}
	words := []uint64{usePack}
	for _, b := range []byte(name) {
		words = append(words, uint64(b))
	}
	return uint64(leastPack * math.Pow(mostPack/leastPack, chance.Unit(chance.Draw(s.cfg.Seed, words...))))
}

// takeFetchedBytes returns the size of a pack that n had to fetch, on the first call only.
func (n *node) takeFetchedBytes(name string) uint64 {
	p := n.packs[name]
	if p == nil || !p.fetched {
		return 0
	}
	p.fetched = false
	return n.sim.packSize(name)
}
