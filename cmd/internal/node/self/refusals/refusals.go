// Package refusals keeps the owners and instances that a node's operator refuses, in a file.
package refusals

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/whole"
)

// Max is the most refusals that a List holds.
const Max = 10_000

// ErrFull means that a List has Max refusals.
var ErrFull = fmt.Errorf("this node has %d refusals, which is the limit", Max)

// Entry is a refusal with what its operator needs to recognise it.
type Entry struct {
	nodelabel.Refusal
	Name  string    `json:"name,omitempty"` // of the instance
	Since time.Time `json:"since"`
}

type subject struct {
	owner    stmt.Key
	instance string
}

func subjectOf(r nodelabel.Refusal) subject { return subject{r.Owner, r.Instance} }

// snapshot is never modified.
type snapshot struct {
	entries []Entry // newest first
	reasons map[subject]string
	version uint64
}

// List is safe for concurrent use. A nil List refuses nothing.
type List struct {
	path    string
	writing sync.Mutex
	now     atomic.Pointer[snapshot]
}

// Open loads a list. A missing file is an empty one.
func Open(path string) (*List, error) {
	var entries []Entry
	if err := jsonfile.ReadIfExists(path, &entries); err != nil {
		return nil, fmt.Errorf("%s: %w; repair the file, or delete it to undo all refusals", path, err)
	}
	l := &List{path: path}
	l.set(entries, 0)
	return l, nil
}

func (l *List) set(entries []Entry, version uint64) {
	s := &snapshot{entries: entries, reasons: make(map[subject]string, len(entries)), version: version}
	for _, e := range entries {
		s.reasons[subjectOf(e.Refusal)] = e.Reason
	}
	l.now.Store(s)
}

func (l *List) current() *snapshot {
	if l == nil {
		return &snapshot{}
	}
	return l.now.Load()
}

// Entries returns all refusals, newest first. The caller must not modify them.
func (l *List) Entries() []Entry { return l.current().entries }

// Version changes whenever Entries does.
func (l *List) Version() uint64 { return l.current().version }

// Refuses reports whether an instance or its owner is refused, and why. instance may be empty.
func (l *List) Refuses(owner stmt.Key, instance string) (reason string, refused bool) {
	reasons := l.current().reasons
	if reason, refused = reasons[subject{owner, instance}]; !refused {
		reason, refused = reasons[subject{owner: owner}]
	}
	return reason, refused
}

// Add saves a refusal. It replaces an earlier one of the same owner or instance.
func (l *List) Add(e Entry) error {
	return l.replace(subjectOf(e.Refusal), e)
}

// Remove undoes the refusal of an instance, or that of an owner if instance is empty.
func (l *List) Remove(owner stmt.Key, instance string) error {
	return l.replace(subject{owner, instance})
}

func (l *List) replace(old subject, with ...Entry) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	before := l.current()
	next := slices.Concat(with, slices.DeleteFunc(slices.Clone(before.entries), func(e Entry) bool { return subjectOf(e.Refusal) == old }))
	if len(with) > 0 && len(next) > Max {
		return ErrFull
	}
	b, err := json.MarshalIndent(append([]Entry{}, next...), "", "  ")
	if err == nil {
		err = whole.Write(l.path, append(b, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the refusals: %w", err)
	}
	l.set(next, before.version+1)
	return nil
}

// ToPublish returns the refusals that fit into a node record. Those that concern an instance come first.
func (l *List) ToPublish(concerns func(nodelabel.Refusal) bool) []nodelabel.Refusal {
	var first, rest []nodelabel.Refusal
	entries := l.Entries()
	for _, e := range entries {
		if len(first) == nodelabel.MaxPublishedRefusals {
			break
		}
		if len(entries) <= nodelabel.MaxPublishedRefusals || concerns(e.Refusal) {
			first = append(first, e.Refusal)
		} else if len(rest) < nodelabel.MaxPublishedRefusals {
			rest = append(rest, e.Refusal)
		}
	}
	return append(first, rest[:min(len(rest), nodelabel.MaxPublishedRefusals-len(first))]...)
}
