package flowlog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/fairshare"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/internal/whole"
)

const (
	saveInterval = time.Minute
	// bytesPerMinute fills 506 MiB in the 15 days that have files.
	bytesPerMinute = 24 << 10
	// maxCredit is what quiet minutes may save up for busy ones.
	maxCredit = 60 * bytesPerMinute

	stateFile = "state.json"
	dayLayout = "2006-01-02.log"
)

// Log is the log of one node. It is safe for concurrent use.
type Log struct {
	dir string
	log *slog.Logger

	mu       sync.Mutex
	state    state
	dirty    bool     // the file has another state
	gaps     []record // not saved yet
	credit   int      // bytes that the next save may write
	credited time.Time
}

// state lets the next Log find the gaps that a crash leaves.
type state struct {
	Began time.Time       `json:"began"`
	Runs  map[string]*run `json:"runs"`
}

// Open opens or creates the log in dir.
func Open(dir string, log *slog.Logger) (*Log, error) {
	now := time.Now()
	l := &Log{dir: dir, log: log, credit: maxCredit / 4, credited: now}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("flow log: %w", err)
	}
	text, err := os.ReadFile(filepath.Join(dir, stateFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		l.state.Began, l.dirty = now, true
	case err != nil:
		return nil, fmt.Errorf("flow log: %w", err)
	case json.Unmarshal(text, &l.state) != nil:
		log.Warn("the state of the flow log is damaged; older entries count as incomplete", "file", filepath.Join(dir, stateFile))
		l.state, l.dirty = state{Began: now}, true
	}
	runs := map[string]*run{}
	for id, r := range l.state.Runs { // any order: independent
		if r != nil {
			r.heard, r.left, runs[id] = r.Saved, now, r
		}
	}
	l.state.Runs = runs
	return l, nil
}

// Run saves the log each minute until ctx ends. The caller calls Save once more after the last flow.
func (l *Log) Run(ctx context.Context) {
	for range wakeup.Every(ctx, saveInterval) {
		if err := l.Save(); err != nil {
			l.log.Error("cannot save the flows of strangers' guests", "err", err)
		}
	}
}

// Save writes what is only in memory, and deletes expired days. After an error, nothing is lost yet.
func (l *Log) Save() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	expired := l.expire(now) // first, because it may free the space
	l.closeLeftRuns(now)
	elapsed := min(max(now.Sub(l.credited), 0), time.Hour)
	l.credit, l.credited = min(l.credit+int(elapsed.Minutes()*bytesPerMinute), maxCredit), now
	lines := l.pendingLines()
	if err := l.appendLines(now, lines); err != nil {
		return fmt.Errorf("flow log: %w", errors.Join(expired, err))
	}
	l.credit, l.gaps = max(l.credit-len(lines), 0), nil
	for id, r := range l.state.Runs { // any order: independent
		r.pending, r.savedMark = record{}, r.mark
		l.dirty = l.dirty || r.closed || !r.Saved.Equal(r.heard)
		if r.Saved = r.heard; r.closed {
			delete(l.state.Runs, id)
		}
	}
	if err := errors.Join(expired, l.saveState()); err != nil {
		return fmt.Errorf("flow log: %w", err)
	}
	return nil
}

// pendingLines divides the credit between the guests that have new flows.
func (l *Log) pendingLines() (out []byte) {
	for _, gap := range l.gaps {
		out = append(out, gap.line()...)
	}
	var records []record
	var lines [][]byte
	var sizes []uint64
	for _, r := range l.state.Runs { // any order: Find sorts
		if pending := r.pendingRecord(); !pending.isEmpty() {
			line := pending.line()
			records, lines, sizes = append(records, pending), append(lines, line), append(sizes, uint64(len(line)))
		}
	}
	share := int(fairshare.Level(uint64(max(l.credit-len(out), 0)), sizes))
	for i, line := range lines {
		if len(line) > share || records[i].Summary != nil {
			if short := records[i].shrunk(share).line(); len(short) < len(line) {
				line = short
			}
		}
		out = append(out, line...)
	}
	return out
}

// appendLines adds to the file of the day, or leaves that file as it was.
func (l *Log) appendLines(now time.Time, lines []byte) error {
	if len(lines) == 0 {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(l.dir, now.UTC().Format(dayLayout)), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer f.Close() // Sync has reported any error
	info, err := f.Stat()
	if err != nil {
		return err
	}
	last := []byte{'\n'}
	if info.Size() == 0 {
		err = whole.SyncDir(l.dir)
	} else {
		_, err = f.ReadAt(last, info.Size()-1)
		if last[0] != '\n' { // a power cut has torn the last line
			lines = append([]byte{'\n'}, lines...)
		}
	}
	if err != nil {
		return err
	}
	if _, err := f.Write(lines); err != nil {
		return errors.Join(err, f.Truncate(info.Size()))
	}
	return f.Sync()
}

func (l *Log) saveState() error {
	if !l.dirty {
		return nil
	}
	err := jsonfile.Write(filepath.Join(l.dir, stateFile), l.state)
	l.dirty = err != nil
	return err
}

// days lists the files of days, oldest first.
func (l *Log) days() (days []time.Time, err error) {
	entries, err := os.ReadDir(l.dir)
	for _, e := range entries {
		if day, err := time.Parse(dayLayout, e.Name()); err == nil {
			days = append(days, day)
		}
	}
	return days, err
}

func (l *Log) expire(now time.Time) error {
	days, err := l.days()
	for _, day := range days {
		if now.Sub(day) > Retention+24*time.Hour {
			err = errors.Join(err, os.Remove(filepath.Join(l.dir, day.Format(dayLayout))))
		}
	}
	return err
}
