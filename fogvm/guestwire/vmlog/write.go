// Package vmlog writes, keeps and reads the output of the VMs of one replica.
//
// A log file has one record on each line: the byte 0x1e, the time in nanoseconds since 1970 (19
// digits), the Start (8 hexadecimal digits), a space and the text. A record with "!" in place of the
// space has no text, and marks the start of a shim. Any other line is text without a time, as stored
// logs of version acb620b3 have it.
//
// The package guarantees that a guest cannot forge a time, and that a reader gets each line once,
// while files are rotated and moved. It does not guarantee that lines survive a power cut.
package vmlog

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire/logfile"
)

const (
	// MaxFileBytes is the size at which a log file is renamed to NAME.1.
	MaxFileBytes = 4 << 20
	// MaxLineBytes is the length at which lines are split.
	MaxLineBytes = 16 << 10

	recordMark  = 0x1e
	timeDigits  = 19
	startDigits = 8
	headerBytes = 1 + timeDigits + startDigits + 1
)

// Start identifies what a VM was started with. Its upper half depends only on the pack.
type Start uint32

// StartOf returns the Start of a pack and of whatever else tells its starts apart.
func StartOf(pack, settings string) Start {
	p, s := sha256.Sum256([]byte(pack)), sha256.Sum256([]byte(settings))
	return Start(p[0])<<24 | Start(p[1])<<16 | Start(s[0])<<8 | Start(s[1])
}

func (s Start) hasPackOf(other Start) bool { return s>>16 == other>>16 }

type record struct {
	nanos  int64 // 0: unknown
	start  Start
	marker bool
	text   []byte
}

func appendHeader(b []byte, nanos int64, start Start, separator byte) []byte {
	return fmt.Appendf(b, "%c%019d%08x%c", recordMark, nanos, uint32(start), separator)
}

// parseRecord reads a line without its line break.
func parseRecord(line []byte) record {
	if len(line) < headerBytes || line[0] != recordMark {
		return record{text: line}
	}
	nanos, err1 := strconv.ParseUint(string(line[1:1+timeDigits]), 10, 63)
	start, err2 := strconv.ParseUint(string(line[1+timeDigits:headerBytes-1]), 16, 32)
	separator := line[headerBytes-1]
	if err1 != nil || err2 != nil || nanos == 0 || separator != ' ' && separator != '!' {
		return record{text: line}
	}
	return record{nanos: int64(nanos), start: Start(start), marker: separator == '!', text: line[headerBytes:]}
}

// Writer appends output to a log, and notes when each line began. It is safe for concurrent use.
// Like logfile.RotatingFile, it drops what does not fit on the disk.
type Writer struct {
	file  *logfile.RotatingFile
	start Start
	now   func() time.Time

	mu     sync.Mutex
	last   int64 // the time of the latest record
	open   bool  // the latest line has no line break yet
	length int   // of the text of that line
}

// OpenWriter opens or creates a log file.
func OpenWriter(log logfile.LogOpener, start Start) (*Writer, error) {
	return openWriter(log, start, MaxFileBytes, time.Now)
}

func openWriter(log logfile.LogOpener, start Start, limit int64, now func() time.Time) (*Writer, error) {
	open, err := endsWithinLine(log)
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	file, err := logfile.NewRotatingFile(log, limit)
	if err != nil {
		return nil, err
	}
	w := &Writer{file: file, start: start, now: now}
	if open {
		_, err = file.Continue([]byte("\n"))
	}
	if err == nil {
		_, err = file.Write(append(appendHeader(nil, w.nextTime(), start, '!'), '\n'))
	}
	return w, err
}

func endsWithinLine(log logfile.LogOpener) (bool, error) {
	f, err := log(false)
	if errors.Is(err, syscall.ENOSPC) { // it does not exist
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil || size == 0 {
		return false, err
	}
	var last [1]byte
	_, err = f.ReadAt(last[:], size-1)
	return last[0] != '\n', err
}

// nextTime gives each record its own time, so that a reader can resume after any line. It follows
// a clock that was set back by more than a second.
func (w *Writer) nextTime() int64 {
	now := max(1, w.now().UnixNano())
	if now <= w.last && w.last-now < int64(time.Second) {
		now = w.last + 1
	}
	w.last = now
	return now
}

// Write adds output. The file is rotated only between two lines.
func (w *Writer) Write(p []byte) (int, error) {
	const batchBytes = 32 << 10
	w.mu.Lock()
	defer w.mu.Unlock()
	var batch []byte
	for rest := p; len(rest) > 0; {
		continues := w.open
		if !continues {
			batch, w.length = appendHeader(batch, w.nextTime(), w.start, ' '), 0
		}
		batch, rest = w.appendText(batch, rest)
		if !continues && len(rest) > 0 && len(batch) < batchBytes {
			continue
		}
		write := w.file.Write
		if continues {
			write = w.file.Continue
		}
		if _, err := write(batch); err != nil {
			return 0, err
		}
		batch = batch[:0]
	}
	return len(p), nil
}

// appendText moves text from p to batch, up to the end of the current line.
func (w *Writer) appendText(batch, p []byte) (longer, rest []byte) {
	text, rest, ended := bytes.Cut(p, []byte("\n"))
	if room := MaxLineBytes - w.length; len(text) > room {
		text, rest, ended = p[:room], p[room:], true
	}
	batch = append(batch, text...)
	w.open, w.length = !ended, w.length+len(text)
	if ended {
		batch = append(batch, '\n')
	}
	return batch, rest
}

// Close closes the file.
func (w *Writer) Close() error { return w.file.Close() }
