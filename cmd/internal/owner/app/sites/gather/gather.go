// Package gather is the verb form site log: it merges the access logs of all ingress nodes by time.
//
// It passes on each entry once, also across a node's restart. It trusts no node: entries are cleaned, and
// each names the node that reported it. It does not correct the nodes' clocks.
package gather

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	followPause = 500 * time.Millisecond
	listPause   = 10 * time.Second // between two searches for new ingress nodes
	askTimeout  = 10 * time.Second
	// maxPages limits what one node can make a reader print in one round. It is more than a node keeps.
	maxPages = 1000
)

// Request selects entries.
type Request struct {
	Since  time.Time
	Tail   int // start with this many of the latest; 0 means all
	Follow bool
}

// Line is an entry and its source.
type Line struct {
	accesslog.Entry
	Node     stmt.Key `json:"node"`
	NodeName string   `json:"node_name"`
}

// Ingress is a node that keeps a log.
type Ingress struct {
	Key  stmt.Key
	Name string
}

// Source reaches the logs of one instance.
type Source interface {
	List(ctx context.Context) ([]Ingress, error)
	Read(ctx context.Context, node stmt.Key, q accesslog.Query) (accesslog.Page, error)
}

// cursor is the position in one node's log.
type cursor struct {
	Ingress
	next    accesslog.Query
	pending []accesslog.Entry
	more    bool
	pages   int // in this round
	err     error
	retryAt time.Time
}

// Run calls emit for each entry, oldest first. If a node does not answer, Run warns and goes on with the
// others; without Follow it fails at the end. With Follow it returns ctx's error.
func Run(ctx context.Context, s Source, r Request, emit func(Line) error) error {
	if r.Tail < 0 || r.Tail > accesslog.MaxTail {
		return usererr.Errorf(api.ExitUsage, "--tail: %d is not between 0 and %d", r.Tail, accesslog.MaxTail).Hint("to read more, use --since")
	}
	start := accesslog.Query{Tail: r.Tail}
	if !r.Since.IsZero() {
		start.After = r.Since.Add(-time.Nanosecond)
	}
	var all []*cursor
	var listed time.Time
	for first := true; ; first = false {
		if time.Since(listed) >= listPause {
			nodes, err := s.List(ctx)
			if err != nil && first { // later, the known nodes may still answer
				return err
			}
			listed = time.Now()
			for _, n := range nodes {
				if !slices.ContainsFunc(all, func(c *cursor) bool { return c.Key == n.Key }) {
					all = append(all, &cursor{Ingress: n, next: start})
				}
			}
		}
		var err error
		if first && r.Tail > 0 {
			err = mergeTail(ctx, s, all, r.Tail, emit)
		} else {
			err = merge(ctx, s, all, emit)
		}
		if err != nil {
			return err
		}
		if !r.Follow {
			return incompleteError(all)
		}
		if r.Tail > 0 && first { // a node that is found later has only new entries to add
			start = accesslog.Query{After: listed}
		}
		if !wakeup.Sleep(ctx, followPause) {
			return ctx.Err()
		}
	}
}

func incompleteError(all []*cursor) error {
	at := slices.IndexFunc(all, func(c *cursor) bool { return c.err != nil })
	if at < 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUnreachable, "the log is incomplete, because node %s did not answer", all[at].Name).Hint("{form node ls}")
}

// mergeTail is merge for the last entries of all nodes together.
func mergeTail(ctx context.Context, s Source, all []*cursor, tail int, emit func(Line) error) error {
	var last []Line
	err := merge(ctx, s, all, func(l Line) error {
		last = append(last[max(len(last)+1-tail, 0):], l)
		return nil
	})
	for _, l := range last {
		if err == nil {
			err = emit(l)
		}
	}
	return err
}

// merge emits what the nodes have now. It keeps one page of each in memory.
func merge(ctx context.Context, s Source, all []*cursor, emit func(Line) error) error {
	var asking sync.WaitGroup
	for _, c := range all {
		if c.pages = 0; !time.Now().Before(c.retryAt) {
			asking.Go(func() { c.readPage(ctx, s) })
		}
	}
	asking.Wait()
	if err := refusalOf(all); err != nil {
		return err
	}
	for ctx.Err() == nil {
		var oldest *cursor
		for _, c := range all {
			if len(c.pending) > 0 && (oldest == nil || c.pending[0].Time.Before(oldest.pending[0].Time)) {
				oldest = c
			}
		}
		if oldest == nil {
			break
		}
		if err := emit(Line{oldest.pending[0], oldest.Key, oldest.Name}); err != nil {
			return err
		}
		if oldest.pending = oldest.pending[1:]; len(oldest.pending) == 0 && oldest.more {
			oldest.readPage(ctx, s)
		}
	}
	return ctx.Err()
}

// refusalOf returns an error that asking again would not mend, if every node gives it.
func refusalOf(all []*cursor) error {
	if len(all) == 0 || slices.ContainsFunc(all, func(c *cursor) bool { return !isRefusal(c.err) }) {
		return nil
	}
	return all[0].err
}

func isRefusal(err error) bool {
	return err != nil && (client.ExitCode(err) == api.ExitNotAllowed || api.ExitCode(err) == api.ExitNotFound)
}

func (c *cursor) readPage(ctx context.Context, s Source) {
	ask, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	page, err := s.Read(ask, c.Key, c.next)
	if c.pages++; err == nil && (len(page.Entries) > accesslog.PageSize || c.pages > maxPages) {
		err = errors.New("it sends more than a node keeps")
	}
	if err != nil {
		if c.err == nil && ctx.Err() == nil && !isRefusal(err) {
			progress.Warn(ctx, "access-log", "cannot read the requests that node %s has served: %v", c.Name, err)
		}
		c.err, c.more, c.retryAt = err, false, time.Now().Add(listPause)
		return
	}
	c.err, c.more, c.next.Tail = nil, page.More, 0
	for _, e := range page.Entries {
		if e.Time.After(c.next.After) && e.Time.UTC().Year() <= 9999 {
			e.Time = e.Time.UTC()
			c.pending, c.next.After = append(c.pending, e.Cleaned()), e.Time
		}
	}
}
