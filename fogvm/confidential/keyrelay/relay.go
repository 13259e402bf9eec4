// Package keyrelay is a node's part in the keys of confidential instances; package custody has the rules.
//
// A Relay tells each local guest its launch, endorses its key, and keeps its statements current. It asks holders
// for the guest's key, first on this node and then on others, and answers their requests through a local holder.
// It collects the replicas' marks, stores them, and exchanges them with the instance's other nodes.
//
// Guarantees:
//   - The Relay can read no key, and passes requests and marks only between the hosts of an instance.
//   - A holder judges a request by this node's statements about the asker, never by the asker's.
//   - No node can delay the answers of the others for long, by silence or by false answers.
//
// Not guaranteed: that other nodes know the marks of a guest's last pollInterval.
//
// The network and the guests are passed in, and the clock is that of package time, so it runs in virtual time.
package keyrelay

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// State is this node's copy of the shared state. *statesync.Replica implements it.
type State interface {
	View() *crdt.View
	GrantStatements(instance string, nodes []stmt.Key) [][]byte
}

// Certificates is a cache of the vendor's certificates, which verifies what it imports. hardware.Cache implements it.
type Certificates interface {
	Export() ([][]byte, error)
	Import(der []byte) error
}

// Guest is one boot of a local replica or key keeper.
type Guest struct {
	ID    string // of its VM
	Boot  int64  // differs for each boot
	Start custody.Start
	// Stage changes when the guest has got further, so that it may have new marks.
	Stage    string
	Stopping bool
	// Call reaches this boot of the guest, and no later one.
	Call func(context.Context, custody.Call) (custody.Reply, error)
	// Attest returns the certificates for the guest's report. In a simulation, it makes the report too.
	Attest func(context.Context, custody.Evidence) (attest.Evidence, error)
}

// Duty is an instance whose key this node should keep.
type Duty struct {
	Instance string
	Keeper   string        // the ID of the key keeper that should hold it; "": the node has no room for one
	Roots    custody.Roots // a granted pack with that keeper's base
}

// Unlock tells that a guest has got the key of an instance.
type Unlock struct {
	Instance string
	Launch   custody.Launch
	From     []stmt.Key // nodes, or the owner
}

// Config configures a Relay. The fields after Dir may be nil.
type Config struct {
	Key    ed25519.PrivateKey // this node's
	State  State
	Guests func() []Guest
	// Keepers returns the live nodes that should run a key keeper for an instance. They include its replicas' nodes.
	Keepers func(instance string) []stmt.Key
	Dial    func(ctx context.Context, node stmt.Key) (net.Conn, error) // opens a stream of Proto
	Dir     string                                                     // stores the marks

	Certificates Certificates
	Vendor       [][]byte // nil outside tests; see custody.Verifier
	// OnChange is called when the results of Reason, KeysOf or Holders may have changed. Neither it nor OnUnlock
	// may block.
	OnChange func()
	OnUnlock func(Unlock)
	Logger   *slog.Logger
}

// Relay is safe for concurrent use.
type Relay struct {
	cfg     Config
	self    stmt.Key
	log     *slog.Logger
	kick    chan struct{}
	marks   *markStore
	limiter askerLimiter

	mu       sync.Mutex
	duties   []Duty
	sessions map[string]*session // by VM ID
	links    map[stmt.Key]*link
}

// New loads the marks that an earlier run has stored.
func New(cfg Config) (*Relay, error) {
	if cfg.OnChange == nil {
		cfg.OnChange = func() {}
	}
	if cfg.OnUnlock == nil {
		cfg.OnUnlock = func(Unlock) {}
	}
	r := &Relay{
		cfg: cfg, self: stmt.KeyOf(cfg.Key), log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)), kick: make(chan struct{}, 1),
		sessions: map[string]*session{}, links: map[stmt.Key]*link{},
	}
	var err error
	r.marks, err = loadMarks(cfg.Dir, cfg.State.View(), r.log)
	return r, err
}

// Kick makes the Relay look at the state and its guests again. Call it when either has changed.
func (r *Relay) Kick() { wakeup.Send(r.kick) }

// Set replaces the duties, which must be sorted by instance.
func (r *Relay) Set(duties []Duty) {
	r.mu.Lock()
	r.duties = duties
	r.mu.Unlock()
	r.Kick()
}

// Run works until ctx ends, and then returns nil.
func (r *Relay) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	// start runs work until the returned function is called.
	start := func(work ...func(context.Context)) context.CancelFunc {
		ctx, end := context.WithCancel(ctx)
		for _, do := range work {
			running.Go(func() {
				defer panics.Contain(panics.Stream, nil)
				do(ctx)
			})
		}
		return end
	}
	for {
		r.updateSessions(start)
		r.updateLinks(start)
		if !wakeup.Wait(ctx, r.kick) {
			return nil
		}
	}
}

type starter func(work ...func(context.Context)) context.CancelFunc

func (r *Relay) updateSessions(start starter) {
	guests := r.cfg.Guests()
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, s := range r.sessions { // any order: entries are independent
		if !slices.ContainsFunc(guests, func(g Guest) bool { return g.ID == id && g.Boot == s.guest.Boot }) {
			s.end()
			delete(r.sessions, id)
			r.cfg.OnChange()
		}
	}
	for _, g := range guests {
		s := r.sessions[g.ID]
		if s == nil {
			s = newSession(r, g)
			r.sessions[g.ID], s.end = s, start(s.tend, s.seekKeys)
		}
		s.stage, s.isStopping = g.Stage, g.Stopping
		wakeup.Send(s.wake)
	}
}

// allSessions returns the key keepers and then the replicas, each by ID. The caller holds mu.
func (r *Relay) allSessions() []*session {
	return slices.SortedFunc(maps.Values(r.sessions), func(a, b *session) int {
		return cmp.Or(cmp.Compare(a.guest.Start.Launch.Instance, b.guest.Start.Launch.Instance), cmp.Compare(a.guest.ID, b.guest.ID))
	})
}

// localHolders returns the guests that have an instance's key.
func (r *Relay) localHolders(instance string) []*session {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(r.allSessions(), func(s *session) bool { return len(s.state.Keys[instance]) == 0 })
}

// askAgain ends the pauses of the guests that wait for an instance's key, because a holder has appeared. The
// caller holds mu.
func (r *Relay) askAgain(instance string) {
	for _, s := range r.sessions { // any order: entries are independent
		if s.needs(instance) {
			wakeup.Send(s.retry)
		}
	}
}

// newsOf returns the statements about an instance, this node and others, and the instance's marks.
func (r *Relay) newsOf(instance string, others ...stmt.Key) custody.News {
	return custody.News{Statements: r.cfg.State.GrantStatements(instance, append(others, r.self)), Marks: r.marks.of(instance)}
}

// Requests returns those of the local guests that need another answer, and what their holder should know.
func (r *Relay) Requests(instance string) (requests []custody.Request, news custody.News) {
	r.mu.Lock()
	for _, s := range r.allSessions() {
		if s.needs(instance) {
			requests = append(requests, s.requestFor(instance))
		}
	}
	r.mu.Unlock()
	return requests, r.newsOf(instance)
}

// Evidence returns that of the instance's local replicas that have their key.
func (r *Relay) Evidence(instance string) (out []custody.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.allSessions() {
		if s.guest.Start.Launch.Instance == instance && s.state.Unlocked && s.isEndorsed() {
			out = append(out, s.requestFor(instance))
		}
	}
	return out
}

// Endorsement returns that of any local guest that has or needs an instance's key, or the zero value. It shows
// this node's processor.
func (r *Relay) Endorsement(instance string) custody.Endorsement {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.allSessions() {
		if s.isEndorsed() && slices.Contains(s.instances(), instance) {
			return s.state.Evidence.Endorsement
		}
	}
	return custody.Endorsement{}
}

// Answer passes an answer of the instance's owner to the guest that it is for. It does nothing if that guest has
// ended.
func (r *Relay) Answer(ctx context.Context, instance string, a custody.Answer) error {
	spec, _ := r.cfg.State.View().Instance(instance)
	r.mu.Lock()
	all := slices.DeleteFunc(r.allSessions(), func(s *session) bool {
		return !s.isEndorsed() || s.state.Evidence.GuestKey != a.GuestKey || s.guest.Start.Launch.Owner != spec.Owner
	})
	r.mu.Unlock()
	if len(all) == 0 {
		return nil
	}
	err := all[0].deliver(ctx, instance, a)
	if _, refused := errors.AsType[refusal](err); err != nil && !refused && !slices.ContainsFunc(r.cfg.Guests(), all[0].isOf) {
		return nil
	}
	return err
}

// Reason returns what the claim of a replica should say while it waits for its key, or "" for the guest's own words.
func (r *Relay) Reason(id string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.sessions[id]
	switch {
	case s == nil || s.state.Unlocked:
		return ""
	case s.problem != "":
		return "waits for its key: " + s.problem
	case s.refusal != "":
		return "waits for its key, which its grant refuses: " + s.refusal
	case s.failedRounds >= roundsBeforeHelp:
		spec, _ := r.cfg.State.View().Instance(s.guest.Start.Launch.Instance)
		return fmt.Sprintf("waits for its key: run form secret sync %s", spec.Name)
	}
	return ""
}

// KeysOf returns, sorted, the instances whose keys a guest has. known is false until the guest has said so.
func (r *Relay) KeysOf(id string) (instances []string, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.sessions[id]; s != nil && s.state.Evidence != nil {
		return slices.Sorted(maps.Keys(s.state.Keys)), true
	}
	return nil, false
}

// Holders returns the nodes that should run a key keeper for an instance and have room for it, and those of them
// whose key keeper has the key. Only such a node hears from the others.
func (r *Relay) Holders(instance string) (keepers, holders []stmt.Key) {
	nodes := r.cfg.Keepers(instance)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, node := range nodes {
		var report keeperReport
		if node == r.self {
			report = r.ownReport(instance)
		} else if l := r.links[node]; l != nil {
			report = l.heard[instance]
		}
		if !report.NoRoom {
			keepers = append(keepers, node)
		}
		if report.Holds {
			holders = append(holders, node)
		}
	}
	return keepers, holders
}

// dutyFor needs mu.
func (r *Relay) dutyFor(instance string) (Duty, bool) {
	at, found := slices.BinarySearchFunc(r.duties, instance, func(d Duty, id string) int { return cmp.Compare(d.Instance, id) })
	if !found {
		return Duty{}, false
	}
	return r.duties[at], true
}

// ownReport needs mu.
func (r *Relay) ownReport(instance string) keeperReport {
	duty, has := r.dutyFor(instance)
	s := r.sessions[duty.Keeper]
	return keeperReport{NoRoom: has && duty.Keeper == "", Holds: s != nil && len(s.state.Keys[instance]) > 0}
}
