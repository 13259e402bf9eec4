// Package eventlog stores the events of one node, so that people can see later what happened.
//
// Guarantees: Add never waits for the disk. An added event is visible to Select at once and is
// written soon after. A restart, a crash or a torn last line loses no event that was already
// written. On a full disk, events stay in memory and are written when there is room again.
//
// Not guaranteed: an event may be lost in a crash right after Add, or if the disk stays full until
// a restart. The oldest events are dropped when the history exceeds its Bounds.
package eventlog

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/wakeup"
)

// maxText limits history.PastEvent.Text, in bytes.
const maxText = 1000

// The newest events are in newFile. When that file reaches half of Bounds, it replaces oldFile.
const (
	newFile = "events.jsonl"
	oldFile = "events.old.jsonl"
)

// retryAfter is the delay before a failed write is retried.
const retryAfter = 5 * time.Second

// Log is a node's history. Its methods are safe for concurrent use.
type Log struct {
	dir    string
	bounds history.Limits
	log    *slog.Logger
	wake   chan struct{} // signals unwritten events; buffered
	done   chan struct{} // closed when the writer has ended
	closed chan struct{}
	once   sync.Once

	mu      sync.Mutex
	events  []entry // oldest first
	first   uint64  // sequence number of events[0]
	written uint64  // sequence number of the first unwritten event
	size    int     // of events, in bytes
	dropped uint64
	changed chan struct{} // closed and replaced at each event

	// Owned by the writer.
	file   *os.File
	lines  int   // in file
	length int64 // of file
}

type entry struct {
	history.PastEvent
	size int
	line []byte // the encoded event; nil once it is written
}

// Open loads the events that earlier runs stored in dir, which need not exist. It skips what it
// cannot read. The caller must Close the Log.
func Open(dir string, b history.Limits, log *slog.Logger) *Log {
	l := &Log{
		dir: dir, bounds: b, log: log, wake: make(chan struct{}, 1), done: make(chan struct{}),
		closed: make(chan struct{}), changed: make(chan struct{}), first: 1, written: 1,
	}
	for _, name := range []string{oldFile, newFile} {
		l.lines = 0
		if err := l.loadFile(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("cannot read part of the history", "err", err)
		}
	}
	l.written = l.first + uint64(len(l.events))
	go l.writeLoop()
	return l
}

// loadFile adds the events of a file. It skips invalid lines: a crash may tear the last one.
func (l *Log) loadFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer f.Close()
	r := bufio.NewReader(io.LimitReader(f, int64(2*l.bounds.Bytes)))
	for {
		line, err := r.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return nil // a line without a newline is torn
		}
		if err != nil {
			return fmt.Errorf("history: %w", err)
		}
		l.lines++
		var e history.PastEvent
		if json.Unmarshal(line, &e) == nil && !e.Time.IsZero() {
			l.appendEvent(entry{PastEvent: e, size: len(line)})
		}
	}
}

// appendEvent appends an event and drops the oldest events that exceed the bounds.
func (l *Log) appendEvent(e entry) {
	l.events = append(l.events, e)
	l.size += e.size
	for len(l.events) > l.bounds.Events || l.size > l.bounds.Bytes {
		l.size -= l.events[0].size
		l.events = l.events[1:]
		if l.first == l.written {
			l.written++
			l.dropped++
		}
		l.first++
	}
}

// Add stores an event. It never waits for the disk.
func (l *Log) Add(e history.PastEvent) {
	e.Text, e.Reason = sanitizeText(e.Text), sanitizeText(e.Reason)
	b, err := json.Marshal(e)
	if err != nil {
		l.log.Error("cannot store an event", "event", e.Text, "err", err)
		return
	}
	l.mu.Lock()
	l.appendEvent(entry{e, len(b) + 1, append(b, '\n')})
	close(l.changed)
	l.changed = make(chan struct{})
	l.mu.Unlock()
	wakeup.Send(l.wake)
}

// sanitizeText returns s as one printable line. Parts of s come from guests and other nodes.
func sanitizeText(s string) string {
	s = clip.Printable(strings.ToValidUTF8(s, "?"))
	return clip.KeepStart(s, maxText)
}

// Select returns the matching events from sequence number from on, oldest first. It also returns
// the number to continue from, and a channel that is closed when another event is added.
func (l *Log) Select(from uint64, match func(*history.PastEvent) bool) (found []history.PastEvent, next uint64, more <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next = l.first + uint64(len(l.events))
	start := 0
	if from > l.first {
		start = int(min(from, next) - l.first)
	}
	for i := range l.events[start:] {
		if e := &l.events[start+i].PastEvent; match(e) {
			found = append(found, *e)
		}
	}
	return found, next, l.changed
}

// Dropped returns how many events were dropped unwritten since Open.
func (l *Log) Dropped() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped
}

// Close writes the remaining events, and returns when that has succeeded or failed.
func (l *Log) Close() {
	l.once.Do(func() { close(l.closed) })
	<-l.done
}

// writeLoop writes events to the disk until Close.
func (l *Log) writeLoop() {
	defer close(l.done)
	var retry <-chan time.Time // not nil while writes fail
	for last := false; !last; {
		select {
		case <-l.wake:
			if retry != nil {
				continue
			}
		case <-retry:
		case <-l.closed:
			last = true
		}
		err := l.flush()
		switch {
		case err == nil:
			retry = nil
			continue
		case retry == nil:
			l.log.Warn("cannot write the history; events are kept in memory only", "err", err)
		}
		retry = time.After(retryAfter)
	}
	if l.file != nil {
		if err := l.file.Close(); err != nil {
			l.log.Warn("cannot close the history file; the latest events may be missing", "err", err)
		}
	}
}

// flush writes all events that are not on the disk yet.
func (l *Log) flush() error {
	for {
		batch, lines, from := l.nextBatch()
		if lines == 0 {
			return nil
		}
		if err := l.ensureRoom(lines, len(batch)); err != nil {
			return fmt.Errorf("history: %w", err)
		}
		_, err := l.file.Write(batch)
		if err == nil {
			err = l.file.Sync()
		}
		if err != nil {
			// Remove a partly written batch, or the retry would duplicate it.
			err = errors.Join(err, l.file.Truncate(l.length), l.file.Close())
			l.file = nil
			return fmt.Errorf("history: %w", err)
		}
		l.length += int64(len(batch))
		l.lines += lines
		l.markWritten(from + uint64(lines))
	}
}

// markWritten records that the events before sequence number next are on the disk.
func (l *Log) markWritten(next uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for ; l.written < next; l.written++ {
		l.events[l.written-l.first].line = nil
	}
}

// nextBatch returns as many unwritten events as fit in one file, and the first one's number.
func (l *Log) nextBatch() (out []byte, lines int, from uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	from = l.written
	for _, e := range l.events[from-l.first:] {
		if lines > 0 && (len(out)+e.size > l.bounds.Bytes/2 || lines >= l.bounds.Events/2) {
			break
		}
		out, lines = append(out, e.line...), lines+1
	}
	return out, lines, from
}

// ensureRoom opens a file with room for the given lines and bytes, and rotates a full one.
func (l *Log) ensureRoom(lines, size int) error {
	path := filepath.Join(l.dir, newFile)
	if l.file == nil {
		if err := l.openFile(path); err != nil {
			return err
		}
	}
	if l.length == 0 || l.lines+lines <= l.bounds.Events/2 && l.length+int64(size) <= int64(l.bounds.Bytes/2) {
		return nil
	}
	err := l.file.Close()
	l.file = nil
	if err == nil {
		err = os.Rename(path, filepath.Join(l.dir, oldFile))
	}
	if err != nil {
		return err
	}
	l.lines = 0
	return l.openFile(path)
}

// openFile opens the file for appending. It terminates a torn last line, which loadFile then skips.
func (l *Log) openFile(path string) error {
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	l.length, err = f.Seek(0, io.SeekEnd)
	var last [1]byte
	if err == nil && l.length > 0 {
		_, err = f.ReadAt(last[:], l.length-1)
	}
	if err == nil && l.length > 0 && last[0] != '\n' {
		_, err = f.Write([]byte("\n"))
		l.length++
	}
	if err != nil {
		return errors.Join(err, f.Close())
	}
	l.file = f
	return nil
}
