package applog

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"
)

// LinePrefixer writes whole lines with a prefix, so that the lines of services do not mix. It ends a
// line that is too long, or stays incomplete for a while. Writes to out must not fail.
type LinePrefixer struct {
	Prefix string
	Out    io.Writer

	mu      sync.Mutex
	partial []byte
	timer   *time.Timer
}

const (
	maxPrefixedLine = 16 << 10
	partialLineTime = 2 * time.Second
)

func (l *LinePrefixer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rest := append(l.partial, p...)
	var whole []byte
	for {
		line, after, found := bytes.Cut(rest, []byte("\n"))
		if len(line) > maxPrefixedLine {
			line, after = rest[:maxPrefixedLine], rest[maxPrefixedLine:]
		} else if !found {
			break
		}
		whole, rest = append(append(append(whole, l.Prefix...), line...), '\n'), after
	}
	if l.timer != nil {
		l.timer.Stop()
	}
	l.partial = slices.Clone(rest)
	if len(rest) > 0 {
		l.timer = time.AfterFunc(partialLineTime, l.Flush)
	}
	_, err := l.Out.Write(whole)
	return len(p), err
}

// Flush ends an incomplete line.
func (l *LinePrefixer) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.partial) > 0 {
		_, _ = io.WriteString(l.Out, l.Prefix+string(l.partial)+"\n") // never fails
		l.partial = nil
	}
}
