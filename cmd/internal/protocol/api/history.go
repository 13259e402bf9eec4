package api

import (
	"net/http"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// History reads this node's past events. *eventlog.Log implements it.
type History interface {
	Select(from uint64, match func(*history.PastEvent) bool) (found []history.PastEvent, next uint64, more <-chan struct{})
}

// HistoryOptions selects events from a node's history. The zero value selects all.
type HistoryOptions struct {
	Instance string    // only events of the instance with this ID
	Node     stmt.Key  // only events about this node that concern no instance
	Since    time.Time // only events at or after this time
	Last     int       // only this many of the latest events; 0 means all
	Follow   bool      // keep sending new events
	// Placement selects the events about where replicas ran, in place of all others.
	Placement bool
}

func parseHistoryOptions(r *http.Request) (o HistoryOptions, err error) {
	q := r.URL.Query()
	o.Instance, o.Follow, o.Placement = q.Get("instance"), q.Get("follow") == "true", q.Get("placement") == "true"
	if s := q.Get("node"); s != "" {
		if o.Node, err = stmt.ParseKey(s); err != nil {
			return o, Problemf(ExitUsage, "node: %v", err)
		}
	}
	if s := q.Get("since"); s != "" {
		if o.Since, err = time.Parse(time.RFC3339, s); err != nil {
			return o, Problemf(ExitUsage, "since: %q is not a time such as 2026-01-31T12:00:00Z", s)
		}
	}
	if s := q.Get("last"); s != "" {
		if o.Last, err = strconv.Atoi(s); err != nil || o.Last < 0 {
			return o, Problemf(ExitUsage, "last: %q is not a number of events", s)
		}
	}
	return o, nil
}

// selects reports whether the caller may see an event and the options select it.
func (o HistoryOptions) selects(e *history.PastEvent, c Caller) bool {
	switch {
	case !c.Local && (e.OperatorOnly || e.Instance != "" && e.Owner != c.Owner):
		return false
	case o.Instance != "" && e.Instance != o.Instance:
		return false
	case !o.Node.IsZero() && (e.Instance != "" || e.Node != o.Node):
		return false
	}
	return !e.Time.Before(o.Since)
}

func (s *server) handleHistory(w http.ResponseWriter, r *http.Request) error {
	o, err := parseHistoryOptions(r)
	if err != nil {
		return err
	}
	c, view := CallerOf(r.Context()), s.State.View()
	match := func(e *history.PastEvent) bool {
		return o.selects(e, c) && (e.Instance == "" || c.MayRead(view, e.Name))
	}
	log := s.History
	if o.Placement {
		log = s.Placements
	}
	found, next, more := log.Select(0, match)
	if o.Last > 0 && len(found) > o.Last {
		found = found[len(found)-o.Last:]
	}
	out := newEventWriter(w)
	for {
		for _, e := range found {
			if err := out.send("", e); err != nil {
				return nil // the peer is gone
			}
		}
		if !o.Follow {
			return nil
		}
		if _, err := awaitNext(r.Context(), out, more); err != nil {
			return nil // the peer is gone
		}
		view = s.State.View()
		found, next, more = log.Select(next, match)
	}
}

// noHistory is the History of a node that stores no events.
type noHistory struct{}

func (noHistory) Select(uint64, func(*history.PastEvent) bool) ([]history.PastEvent, uint64, <-chan struct{}) {
	return nil, 0, nil
}
