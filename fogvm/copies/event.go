package copies

import "github.com/formthefog/formation/crdt/stmt"

// Event is a change that people may want to know of.
type Event struct {
	ID   string
	Kind EventKind
	Node stmt.Key // the standby, or the other holder; zero: none
	Text string
}

// EventKind is the type of an Event.
type EventKind string

// The kinds of events.
const (
	StandbyInStep  EventKind = "standby-in-step"
	StandbyDropped EventKind = "standby-dropped"
	TookOver       EventKind = "took-over"
	Deposed        EventKind = "deposed"
	Repaired       EventKind = "repaired"
	CopySaved      EventKind = "copy-saved"
	CopyRemoved    EventKind = "copy-removed"
	WritesSlowed   EventKind = "writes-slowed"
)
