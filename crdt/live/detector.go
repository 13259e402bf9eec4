package live

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// State is a peer's liveness.
type State uint8

// The states. A peer that was never probed is Alive; a verdict takes only a few seconds.
const (
	Alive State = iota
	Suspect
	Dead
)

func (s State) String() string {
	switch s {
	case Alive:
		return "alive"
	case Suspect:
		return "suspect"
	case Dead:
		return "dead"
	}
	return fmt.Sprintf("State(%d)", uint8(s))
}

// Status is the detector's verdict on a peer.
type Status struct {
	State State
	// Since is the time of the step in which State was entered.
	Since time.Duration
	// Contact is the time of the last contact, or zero if there was none since this node started or
	// slept.
	Contact time.Duration
}

// Config has the detector's times and limits. A zero field gets its default. The defaults suit
// hosts that stall for a second or two under load.
type Config struct {
	Interval     time.Duration // between rounds of one peer; default 1 s
	Indirect     time.Duration // after which helpers are asked; default 1 s
	Timeout      time.Duration // after which a round has failed; default 2 s
	DeadRounds   int           // failed rounds that make a peer dead; default 3
	DoubtFactor  int           // multiplies DeadRounds during self-doubt; default 3
	TellRounds   int           // failed rounds before a suspicion is sent; default 2
	Helpers      int           // peers asked for an indirect ping; default 3
	MaxInterest  int           // peers of the interest set probed per Interval; default 32
	MaxSuspects  int           // suspects probed per Interval; default 16
	DeadInterval time.Duration // between rounds of a dead peer; default 10 s
	Stall        time.Duration // a longer pause between steps cancels the open rounds; default 1.5 s
	Sleep        time.Duration // a longer pause between steps resets all verdicts; default 5 s
}

func (c *Config) setDefaults() {
	setDefault(&c.Interval, time.Second)
	setDefault(&c.Indirect, time.Second)
	setDefault(&c.Timeout, 2*time.Second)
	setDefault(&c.DeadRounds, 3)
	setDefault(&c.DoubtFactor, 3)
	setDefault(&c.TellRounds, 2)
	setDefault(&c.Helpers, 3)
	setDefault(&c.MaxInterest, 32)
	setDefault(&c.MaxSuspects, 16)
	setDefault(&c.DeadInterval, 10*time.Second)
	setDefault(&c.Stall, 1500*time.Millisecond)
	setDefault(&c.Sleep, 5*time.Second)
}

func setDefault[T int | time.Duration](field *T, value T) {
	if *field <= 0 {
		*field = value
	}
}

// Event is an input of the detector: Tick, Peers, Contact or Heard.
type Event interface{ event() }

type (
	// Tick lets time pass. Send one four times a second.
	Tick struct{}
	// Peers sets all peers and the interest set; the detector forgets other keys. The lists may
	// include the detector's own key. The detector keeps them, so they must not change afterwards.
	// It avoids a copy if All is sorted and contains Interest.
	Peers struct {
		All, Interest []stmt.Key
		// Epochs are the published boot epochs of nodes; a missing one is 0. A detector refutes
		// suspicions only if its own epoch is included.
		Epochs map[stmt.Key]uint64
	}
	// Contact reports any authenticated message from Key, however late, or a helper's report that
	// Key answered a ping.
	Contact struct{ Key stmt.Key }
	// Heard reports a new, verified hint from the member From.
	Heard struct {
		From stmt.Key
		Hint
	}
)

func (Tick) event()    {}
func (Peers) event()   {}
func (Contact) event() {}
func (Heard) event()   {}

// Hint is a suspicion of Peer in one Incarnation. With Alive it is a refutation, which only Peer
// itself may send.
type Hint struct {
	Peer  stmt.Key
	Alive bool
	Incarnation
}

// Incarnation orders a node's refutations: by its boot epoch, then by the number of refutations in
// that epoch.
type Incarnation struct{ Epoch, Count uint64 }

// Compare orders incarnations.
func (i Incarnation) Compare(o Incarnation) int {
	return cmp.Or(cmp.Compare(i.Epoch, o.Epoch), cmp.Compare(i.Count, o.Count))
}

// Effect is something for the driver to do: Ping, PingReq, Tell or Changed.
type Effect interface{ effect() }

type (
	// Ping asks To for an answer. The driver reports the answer as a Contact.
	Ping struct{ To stmt.Key }
	// PingReq asks every helper in Via to ping Target. The driver reports a Contact of each helper
	// that answers, and of Target if a helper reached it.
	PingReq struct {
		Via    []stmt.Key
		Target stmt.Key
	}
	// Tell asks the driver to sign and gossip a hint.
	Tell struct{ Hint }
	// Changed reports a peer's new state, or a later Since of a dead peer.
	Changed struct {
		Key stmt.Key
		Status
	}
)

func (Ping) effect()    {}
func (PingReq) effect() {}
func (Tell) effect()    {}
func (Changed) effect() {}

// Detector is the state machine. It is not safe for concurrent use.
type Detector struct {
	cfg  Config
	self stmt.Key
	rng  *rand.Rand

	keys     []stmt.Key                 // all peers, ascending; may include self
	epochs   map[stmt.Key]uint64        // from the last Peers event
	known    map[stmt.Key]*peer         // created on first use, by peerState
	begun    time.Duration              // time of the first Peers event
	late     map[stmt.Key]time.Duration // when each later peer was added
	interest []*peer                    // by key
	watched  []*peer                    // failing or urged peers that are not dead, by key; probed every Interval
	other    []stmt.Key                 // the rest of the rotation, in a small swarm
	rotation permutation                // the rotation, in a large swarm
	rounds   []round                    // open ones, oldest first
	last     time.Duration
	next     time.Duration // when the next rounds start
	contact  time.Duration // the last contact with any peer since a sleep; zero: none
	started  bool
	own      selfState
}

type peer struct {
	key      stmt.Key
	status   Status
	matters  bool          // it is in the interest set
	failed   int           // rounds since the last contact
	died     time.Duration // when it was last found dead
	probed   time.Duration // start of the last round
	wasAsked bool
	hintState
}

type round struct {
	peer     *peer
	start    time.Duration
	indirect bool
}

// New returns a detector for the node self. Equal seeds and events give equal
// effects.
func New(self stmt.Key, cfg Config, seed uint64) *Detector {
	cfg.setDefaults()
	return &Detector{cfg: cfg, self: self, known: map[stmt.Key]*peer{}, late: map[stmt.Key]time.Duration{}, rng: rand.New(rand.NewPCG(seed, 0x666f726d))}
}

// Status returns the verdict on key. An unknown key is Dead, and self is Alive.
func (d *Detector) Status(key stmt.Key) Status {
	if key == d.self {
		return Status{State: Alive, Since: 0, Contact: d.last}
	}
	if p := d.known[key]; p != nil {
		return p.status
	}
	if !d.isPeer(key) {
		return Status{State: Dead}
	}
	return Status{State: Alive, Since: d.addedAt(key)}
}

func (d *Detector) isPeer(key stmt.Key) bool {
	_, ok := slices.BinarySearchFunc(d.keys, key, stmt.Key.Compare)
	return ok && key != d.self
}

func (d *Detector) addedAt(key stmt.Key) time.Duration {
	if at, late := d.late[key]; late {
		return at
	}
	return d.begun
}

// Doubting reports whether the node currently doubts itself.
func (d *Detector) Doubting() bool { return d.isDoubting(d.last) }

// peerState returns a peer's state, creating it if needed. It returns nil if key is not a peer.
func (d *Detector) peerState(key stmt.Key) *peer {
	if p := d.known[key]; p != nil {
		return p
	}
	if !d.isPeer(key) {
		return nil
	}
	p := &peer{key: key, status: Status{State: Alive, Since: d.addedAt(key)}}
	p.observeEpoch(d.epochs[key])
	d.known[key] = p
	return p
}

// Step advances the detector to now and handles ev. now must not go back, and should include
// suspension (CLOCK_BOOTTIME).
func (d *Detector) Step(now time.Duration, ev Event) []Effect {
	now = max(now, d.last)
	var out []Effect
	if d.started && now-d.last > d.cfg.Stall {
		out = d.handleStall(out, now)
	}
	d.started, d.last = true, now
	switch ev := ev.(type) {
	case Peers:
		d.setPeers(now, ev)
	case Contact:
		if p := d.peerState(ev.Key); p != nil {
			out = d.recordContact(out, now, p)
		}
	case Heard:
		out = d.handleHint(out, now, ev)
	case Tick:
		out = d.expireRounds(out, now)
		out = d.sendHints(out, now)
		if now >= d.next {
			d.next = now + d.cfg.Interval
			out = d.startRounds(out, now)
		}
	}
	return out
}

// handleStall discards the open and failed rounds, because this node itself was stopped. After a
// sleep it also resets all verdicts.
func (d *Detector) handleStall(out []Effect, now time.Duration) []Effect {
	slept := now-d.last > d.cfg.Sleep
	d.rounds, d.next = nil, now
	if slept {
		d.contact = 0
	}
	for _, k := range slices.SortedFunc(maps.Keys(d.known), stmt.Key.Compare) {
		p := d.known[k]
		if slept {
			p.wasAsked, p.status.Contact = false, 0
			out = d.setState(out, now, p, Alive)
		}
		if p.status.State != Dead {
			p.failed, p.urged = 0, false
		}
	}
	// Suspects are still probed.
	d.watched = slices.DeleteFunc(d.watched, func(p *peer) bool { return p.status.State != Suspect })
	return out
}

func (d *Detector) setPeers(now time.Duration, ev Peers) {
	d.setAll(now, ev)
	d.epochs = ev.Epochs
	d.interest = nil
	matters := slices.Compact(slices.SortedFunc(slices.Values(ev.Interest), stmt.Key.Compare))
	for _, p := range d.known { // any order: independent
		p.matters = false
		p.observeEpoch(ev.Epochs[p.key])
	}
	for _, k := range matters {
		if p := d.peerState(k); p != nil {
			p.matters = true
			d.interest = append(d.interest, p)
		}
	}
	d.own.observeEpoch(ev.Epochs[d.self])
	gone := func(p *peer) bool { return d.known[p.key] != p }
	d.rounds = slices.DeleteFunc(d.rounds, func(r round) bool { return gone(r.peer) })
	d.watched = slices.DeleteFunc(d.watched, gone)
}

// setAll replaces the list of peers.
func (d *Detector) setAll(now time.Duration, ev Peers) {
	all := ev.All
	there := func(k stmt.Key) bool { _, ok := slices.BinarySearchFunc(all, k, stmt.Key.Compare); return ok }
	if !slices.IsSortedFunc(all, stmt.Key.Compare) || slices.ContainsFunc(ev.Interest, func(k stmt.Key) bool { return !there(k) }) {
		all = slices.Concat(ev.All, ev.Interest)
		slices.SortFunc(all, stmt.Key.Compare)
		all = slices.Compact(all)
	}
	if d.keys != nil && slices.Equal(all, d.keys) {
		d.keys = all // keep the newest of equal lists, so that older ones can be freed
		return
	}
	if d.keys == nil {
		d.begun = now
	} else {
		for _, k := range all {
			if !d.isPeer(k) {
				d.late[k] = now
			}
		}
	}
	d.keys = all
	gone := func(k stmt.Key) bool { return !d.isPeer(k) }
	maps.DeleteFunc(d.late, func(k stmt.Key, _ time.Duration) bool { return gone(k) })
	maps.DeleteFunc(d.known, func(k stmt.Key, _ *peer) bool { return gone(k) })
	d.other = slices.DeleteFunc(d.other, gone)
	if d.rotation.n != len(all) {
		d.rotation = permutation{}
	}
}

func (d *Detector) recordContact(out []Effect, now time.Duration, p *peer) []Effect {
	p.status.Contact, d.contact = now, now
	p.failed, p.urged, p.accusers = 0, false, nil
	d.rounds = slices.DeleteFunc(d.rounds, func(r round) bool { return r.peer == p })
	d.watched = slices.DeleteFunc(d.watched, func(o *peer) bool { return o == p })
	back := p.status.State == Dead
	out = d.setState(out, now, p, Alive)
	if back {
		out = d.reprobeFellowDead(out, now, p)
	}
	return out
}

// Peers found dead within sameFaultWindow of each other may have been cut off by one fault.
const sameFaultWindow = 15 * time.Second

// reprobeFellowDead probes the peers that died together with p, which is alive again. A partition
// may have healed, and they may answer a moment later. It resets their time of death, so that no
// takeover starts before they can answer.
func (d *Detector) reprobeFellowDead(out []Effect, now time.Duration, p *peer) []Effect {
	for _, k := range slices.SortedFunc(maps.Keys(d.known), stmt.Key.Compare) {
		if q := d.known[k]; q.status.State == Dead && (q.died-p.died).Abs() <= sameFaultWindow {
			q.status.Since, q.wasAsked = now, false // so it is probed at once
			out = append(out, Changed{q.key, q.status})
		}
	}
	return out
}

func (d *Detector) setState(out []Effect, now time.Duration, p *peer, s State) []Effect {
	if p.status.State == s {
		return out
	}
	p.status.State, p.status.Since = s, now
	if s == Dead {
		p.died = now
	}
	return append(out, Changed{p.key, p.status})
}
