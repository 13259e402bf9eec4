package app

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/charmbracelet/x/ansi"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// maxLines is the most that a page shows, and so the most that it gets at once.
	maxLines     = 1000
	maxLineBytes = 2000
	maxWarnings  = 5
	failureLines = 20
	batchPause   = 200 * time.Millisecond
)

// LogsRequest selects lines.
type LogsRequest struct {
	Request
	Slot   *uint16 `json:"slot"`   // null means all
	Pack   string  `json:"pack"`   // only the latest start of this release, without new lines
	Search string  `json:"search"` // only lines with this text, in any case and any colours, from all that the nodes keep
}

// LogBatch has the lines since the last batch. The first batch of a stream has the stored lines, and replaces
// those of an earlier stream.
type LogBatch struct {
	Lines    []api.LogLine `json:"lines"`
	Skipped  int           `json:"skipped"` // before Lines
	Warnings []string      `json:"warnings"`
}

// logQueue keeps the latest lines for the next batch, however fast they come.
type logQueue struct {
	search string // in lower case
	mu     sync.Mutex
	next   LogBatch
}

func (q *logQueue) add(l api.LogLine, _ bool) error {
	if q.search != "" && !strings.Contains(strings.ToLower(ansi.Strip(l.Text)), q.search) {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.next.Lines) == maxLines {
		q.next.Lines, q.next.Skipped = q.next.Lines[1:], q.next.Skipped+1
	}
	q.next.Lines = append(q.next.Lines, clip(l))
	return nil
}

func (q *logQueue) observe(e progress.Event) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if (e.Type == progress.TypeWarning || e.Type == progress.TypeNote) && len(q.next.Warnings) < maxWarnings {
		q.next.Warnings = append(q.next.Warnings, e.Text)
	}
}

func (q *logQueue) take() (b LogBatch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	b, q.next = q.next, LogBatch{}
	return LogBatch{append([]api.LogLine{}, b.Lines...), b.Skipped, append([]string{}, b.Warnings...)}
}

// sendBatches sends the first batch even if it is empty. It ends with ctx.
func (q *logQueue) sendBatches(ctx context.Context, send func(LogBatch) error) error {
	err := send(q.take())
	for err == nil && wakeup.Sleep(ctx, batchPause) {
		if b := q.take(); len(b.Lines)+len(b.Warnings) > 0 {
			err = send(b)
		}
	}
	return err
}

func clip(l api.LogLine) api.LogLine {
	if len(l.Text) > maxLineBytes {
		l.Text = strings.ToValidUTF8(l.Text[:maxLineBytes], "") + " … (form logs prints the rest)"
	}
	return l
}

func followLogs(ctx context.Context, c *client.Client, r LogsRequest, send func(LogBatch) error) error {
	i, err := r.Find(ctx, c)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	q := &logQueue{search: strings.ToLower(r.Search)}
	var sending sync.WaitGroup
	var sendErr error
	o := logs.Request{Follow: r.Pack == "", Pack: r.Pack, ByTime: true, AfterPast: func() {
		sending.Go(func() {
			defer stop()
			sendErr = q.sendBatches(ctx, send)
		})
	}}
	if r.Search == "" {
		o.Tail = maxLines
	}
	// The log of a past release has ended, but its stream stays open. Otherwise the page would read it again.
	if err = logs.Read(progress.WithObserver(ctx, q.observe), c, i, replicaOf(i, r.Slot), o, q.add); err != nil || o.Follow {
		stop()
	}
	sending.Wait()
	if err != nil {
		return err
	}
	return sendErr
}

func readFailureLog(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]api.LogLine, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	lines, err := logs.OfFailure(ctx, c, i, failureLines)
	return lists.OrEmpty(lists.Map(lines, clip)), err
}

// listEarlierReleases returns the CIDs of the releases before the latest, newest first.
func listEarlierReleases(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]string, error) {
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	h, err := rollback.ReadHistory(ctx, c, i)
	packs := []string{}
	add := func(pack string) {
		if pack != "" && pack != i.Pack && !slices.Contains(packs, pack) {
			packs = append(packs, pack)
		}
	}
	add(spec.Fallback.Pack)
	for _, d := range h.Steps {
		add(d.Pack)
	}
	return packs, err
}
