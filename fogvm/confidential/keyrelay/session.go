package keyrelay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// callTimeout is generous, because an emulated guest on a busy host verifies many signatures.
	callTimeout = time.Minute
	// A replica is asked for its marks after minPoll whenever it has got further, and then ever more rarely, down
	// to once per pollInterval. An idle key keeper is not called at all.
	minPoll      = 250 * time.Millisecond
	pollInterval = 20 * time.Second
	// attestTimeout limits the wait for the vendor's certificates, before other nodes are asked.
	attestTimeout = 30 * time.Second
	// maxGuestMarks bounds the work for one reply. A replica has two disks.
	maxGuestMarks = 8
)

// session looks after one boot of a guest.
type session struct {
	r     *Relay
	guest Guest
	end   context.CancelFunc
	wake  chan struct{} // for tend
	retry chan struct{} // for seekKeys
	turn  chan struct{} // is full during a call, so that replies are observed in order

	// These are under Relay.mu.
	stage        string
	isStopping   bool
	state        custody.State
	isInformed   bool   // it has had its first news, which must come before any answer
	problem      string // why it has no evidence
	refusal      string // why the grant refuses the evidence of a replica
	failedRounds int
	announced    []string // the instances for which OnUnlock was called

	told map[string]toldNews // by instance; only tend uses it
}

// toldNews is what a guest has been sent about one instance.
type toldNews struct {
	view *crdt.View
	custody.News
}

func newSession(r *Relay, g Guest) *session {
	return &session{r: r, guest: g, wake: make(chan struct{}, 1), retry: make(chan struct{}, 1), turn: make(chan struct{}, 1), told: map[string]toldNews{}}
}

func (s *session) isOf(g Guest) bool { return g.ID == s.guest.ID && g.Boot == s.guest.Boot }

// isEndorsed needs Relay.mu, like the next four methods.
func (s *session) isEndorsed() bool {
	return s.state.Evidence != nil && !s.state.Evidence.Node.IsZero()
}

// instances returns, sorted, those whose keys the guest has or should get.
func (s *session) instances() []string {
	if l := s.guest.Start.Launch; !l.IsKeeper() {
		return []string{l.Instance}
	}
	out := slices.Collect(maps.Keys(s.state.Keys))
	for _, d := range s.r.duties {
		if d.Keeper == s.guest.ID {
			out = append(out, d.Instance)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// needs reports whether the guest is ready for an answer, and lacks one.
func (s *session) needs(instance string) bool {
	if !s.isEndorsed() || !s.isInformed {
		return false
	}
	if l := s.guest.Start.Launch; !l.IsKeeper() {
		return l.Instance == instance && !s.state.Unlocked
	}
	duty, _ := s.r.dutyFor(instance)
	return duty.Keeper == s.guest.ID && len(s.state.Keys[instance]) == 0
}

func (s *session) requestFor(instance string) custody.Request {
	request := custody.Request{Instance: instance, Evidence: *s.state.Evidence, Roots: s.guest.Start.Roots}
	if s.guest.Start.Launch.IsKeeper() {
		duty, _ := s.r.dutyFor(instance)
		request.Roots = duty.Roots
	}
	return request
}

// refusal is an error that a guest has given.
type refusal string

func (r refusal) Error() string { return fmt.Sprintf("the guest refuses: %.200q", string(r)) }

// call sends a call, and notes the guest's state.
func (s *session) call(ctx context.Context, c custody.Call) (custody.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if !wakeup.Put(ctx, s.turn, struct{}{}) {
		return custody.Reply{}, ctx.Err()
	}
	defer func() { <-s.turn }()
	reply, err := s.guest.Call(ctx, c)
	if err != nil {
		wakeup.Send(s.wake) // the guest may have handled the call
		return reply, err
	}
	s.observe(reply.State)
	if reply.Error != "" {
		err = refusal(reply.Error)
	}
	return reply, err
}

func (s *session) observe(now custody.State) {
	r, launch := s.r, s.guest.Start.Launch
	view := r.cfg.State.View()
	maps.DeleteFunc(now.Keys, func(instance string, _ []stmt.Key) bool { // an owner can build a guest that lies
		spec, _ := view.Instance(instance)
		return spec.Owner != launch.Owner
	})
	if !launch.IsKeeper() {
		r.addMarks(launch.Instance, now.Marks[:min(len(now.Marks), maxGuestMarks)], true)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	before := s.state
	s.state = now
	changed := before.Unlocked != now.Unlocked || len(before.Keys) != len(now.Keys) || (before.Evidence == nil) != (now.Evidence == nil)
	for instance := range now.Keys { // any order: entries are independent
		if len(before.Keys[instance]) == 0 {
			changed = true
			r.askAgain(instance)
		}
	}
	if changed {
		r.Kick()
		r.cfg.OnChange()
	}
}

// tend starts the guest, keeps its news current and collects its marks, until ctx ends.
func (s *session) tend(ctx context.Context) {
	var stage string
	var due time.Time
	poll, failures := minPoll, 0
	for {
		s.r.mu.Lock()
		now, isStopping := fmt.Sprint(s.stage, s.state.Unlocked, s.isStopping), s.isStopping
		s.r.mu.Unlock()
		if now != stage {
			stage, poll, due = now, minPoll, time.Now()
		}
		isDue := !time.Now().Before(due)
		if err := s.update(ctx, isDue); err != nil {
			if failures++; failures == 1 && ctx.Err() == nil && !isStopping {
				s.r.log.Warn("cannot help a confidential guest along; trying again", "vm", s.guest.ID, "err", err)
			}
			if !wakeup.Sleep(ctx, min(minPoll<<min(failures, 8), pollInterval)) {
				return
			}
			due = time.Now()
			continue
		}
		failures = 0
		if isDue {
			due = time.Now().Add(poll)
			if !isStopping { // its last marks come shortly before its end
				poll = min(2*poll, pollInterval)
			}
		}
		var next <-chan time.Time
		if s.guest.Start.Launch.IsKeeper() {
			due = time.Now().Add(24 * 365 * time.Hour)
		} else {
			next = time.After(time.Until(due))
		}
		if !wakeup.WaitEither(ctx, s.wake, next) {
			return
		}
	}
}

// update makes the calls that the guest needs. With poll, it makes at least one.
func (s *session) update(ctx context.Context, poll bool) error {
	s.r.mu.Lock()
	isEndorsed := s.isEndorsed()
	s.r.mu.Unlock()
	if !isEndorsed {
		if err := s.introduce(ctx); err != nil {
			return err
		}
	} else if poll {
		if _, err := s.call(ctx, custody.Call{}); err != nil {
			return err
		}
	}
	return s.sendNews(ctx)
}

// introduce tells the guest its launch, and endorses its key. A guest that an earlier process has introduced keeps
// its endorsement.
func (s *session) introduce(ctx context.Context) error {
	reply, err := s.call(ctx, custody.Call{Start: &s.guest.Start})
	switch e := reply.State.Evidence; {
	case err != nil:
		return err
	case e == nil:
		return errors.New("the guest gives no evidence")
	case !e.Node.IsZero():
		return nil
	}
	evidence := *reply.State.Evidence
	evidence.Launch = s.guest.Start.Launch
	endorsement, err := s.endorse(ctx, evidence)
	if err != nil && s.r.importCertificates(ctx, s) {
		endorsement, err = s.endorse(ctx, evidence)
	}
	s.r.mu.Lock()
	s.problem = ""
	if err != nil {
		s.problem = err.Error()
	}
	s.r.mu.Unlock()
	s.r.cfg.OnChange()
	if err == nil {
		_, err = s.call(ctx, custody.Call{Endorsement: &endorsement})
	}
	return err
}

func (s *session) endorse(ctx context.Context, e custody.Evidence) (custody.Endorsement, error) {
	ctx, cancel := context.WithTimeout(ctx, attestTimeout)
	defer cancel()
	hardware, err := s.guest.Attest(ctx, e)
	signature := custody.SignGuestKey(s.r.cfg.Key, s.guest.Start.Launch, e.GuestKey)
	return custody.Endorsement{Report: hardware.Report, Certificates: hardware.Certificates, Node: s.r.self, Signature: signature}, err
}

// sendNews sends the statements or marks of each instance for which they have changed.
func (s *session) sendNews(ctx context.Context) error {
	r := s.r
	r.mu.Lock()
	instances, isNew := s.instances(), !s.isInformed
	r.mu.Unlock()
	maps.DeleteFunc(s.told, func(instance string, _ toldNews) bool { return !slices.Contains(instances, instance) })
	for _, instance := range instances {
		before, now := s.told[instance], toldNews{view: r.cfg.State.View()}
		if now.News = (custody.News{Statements: before.Statements, Marks: r.marks.of(instance)}); now.view != before.view {
			now.Statements = r.cfg.State.GrantStatements(instance, []stmt.Key{r.self})
		}
		news := now.News
		if areSame(now.Statements, before.Statements) {
			news.Statements = nil
		}
		if len(news.Statements) > 0 || !areSame(now.Marks, before.Marks) {
			// The guest keeps all that is valid, so the same news would not help it again.
			_, err := s.call(ctx, custody.Call{News: &news})
			if _, refused := errors.AsType[refusal](err); refused {
				r.log.Warn("a confidential guest refuses some statements", "vm", s.guest.ID, "instance", instance, "err", err)
			} else if err != nil {
				return err
			}
		}
		s.told[instance], isNew = now, isNew || len(news.Statements) > 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s.isInformed = true
	if isNew { // a holder may now accept what it has refused
		wakeup.Send(s.retry)
	}
	return nil
}

// areSame compares two lists of immutable messages by their addresses, because they may have megabytes.
func areSame(a, b [][]byte) bool {
	return slices.EqualFunc(a, b, func(x, y []byte) bool { return len(x) == len(y) && (len(x) == 0 || &x[0] == &y[0]) })
}
