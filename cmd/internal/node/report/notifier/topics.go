package notifier

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// settleTime is how long a finding must last, or be gone, before it is told. A restart of formd takes less.
	settleTime = 25 * time.Second
	// companionTime is enough for a finding that can go along with a settled one, because it probably has the same cause.
	companionTime = 10 * time.Second
	// handoverTime is how long a node waits before it assumes that another has told. It notices a death sooner.
	handoverTime = 20 * time.Second
)

// topic is a finding over time.
type topic struct {
	Finding attention.Finding `json:"finding"`
	IsLocal bool              `json:"local,omitempty"` // only this node knows it
	ToldBy  stmt.Key          `json:"by,omitzero"`     // has told its beginning, as far as this node knows

	isGone bool
	since  time.Time // of its beginning, or with isGone of its end
}

// topics has what one webhook is to hear, by topicKey.
type topics map[string]*topic

func topicKey(f attention.Finding) string { return fmt.Sprint(f.Kind, f.App, f.Node, " ", f.About) }

// scene is what a node sees of one owner at one moment.
type scene struct {
	self          stmt.Key
	speakers      []stmt.Key // that are well, in their order; the first tells what all nodes see
	isDead        func(stmt.Key) bool
	shared, local []attention.Finding
	matters       func(attention.Finding) bool // enough to begin a topic
	runsHere      func(app string) bool
}

// update follows a scene, and returns the keys of the topics that this node must tell now.
func (all topics) update(s scene, now time.Time) (due []string) {
	present := map[string]bool{}
	for n, f := range slices.Concat(s.shared, s.local) {
		key := topicKey(f)
		t := all[key]
		if t == nil && !s.matters(f) {
			continue
		} else if t == nil {
			t = &topic{IsLocal: n >= len(s.shared), since: now}
		}
		all[key], present[key], t.Finding = t, true, f
	}
	isAnySettled := false
	for _, key := range slices.Sorted(maps.Keys(all)) {
		t := all[key]
		if t.since.IsZero() || t.isGone == present[key] {
			t.isGone, t.since = !present[key], now
		}
		age, teller := now.Sub(t.since), t.teller(s)
		switch {
		case t.isGone && (t.ToldBy.IsZero() || t.IsLocal && !s.runsHere(t.Finding.App)): // its next node knows better
			delete(all, key)
		case !t.isGone && !t.ToldBy.IsZero():
		case teller == s.self && age >= companionTime:
			due, isAnySettled = append(due, key), isAnySettled || age >= settleTime
		case teller != s.self && age >= settleTime+handoverTime:
			all.markTold(key, teller)
		}
	}
	if !isAnySettled {
		return nil
	}
	return due
}

// teller returns the node that tells the topic's next event. An end comes from the node that has told the beginning,
// or else from any but the node that it is about: a speaker that returns knows nothing of its own death.
func (t *topic) teller(s scene) stmt.Key {
	switch {
	case t.IsLocal:
		return s.self
	case t.isGone && !s.isDead(t.ToldBy):
		return t.ToldBy
	}
	for _, k := range s.speakers {
		if !t.isGone || k != t.Finding.Node {
			return k
		}
	}
	return s.self
}

func (all topics) markTold(key string, by stmt.Key) {
	if all[key].ToldBy = by; all[key].isGone {
		delete(all, key)
	}
}

func (t *topic) event() webhook.Event {
	if t.isGone {
		return webhook.Event{State: webhook.Ended, Finding: t.Finding}
	}
	return webhook.Event{State: webhook.Began, Finding: t.Finding}
}
