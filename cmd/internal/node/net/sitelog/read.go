package sitelog

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
)

// Read returns entries of an instance, including all that have been added.
func (l *Log) Read(s accesslog.Site, q accesslog.Query) (accesslog.Page, error) {
	paths := l.pathsAfter(s, q.After)
	found := []accesslog.Entry{}
	if q.Tail > 0 {
		for at := len(paths) - 1; at >= 0 && len(found) < q.Tail; at-- {
			earlier, err := readSegment(paths[at], q.After)
			if err != nil {
				return accesslog.Page{}, err
			}
			found = slices.Insert(found, 0, earlier...)
		}
		found = found[max(len(found)-q.Tail, 0):]
	}
	for at := 0; q.Tail == 0 && at < len(paths) && len(found) <= accesslog.PageSize; at++ {
		later, err := readSegment(paths[at], q.After)
		if err != nil {
			return accesslog.Page{}, err
		}
		found = append(found, later...)
	}
	return accesslog.Page{Entries: found[:min(len(found), accesslog.PageSize)], More: len(found) > accesslog.PageSize}, nil
}

// pathsAfter returns the segments that may have later entries than a time.
func (l *Log) pathsAfter(s accesslog.Site, after time.Time) (paths []string) {
	l.mu.Lock()
	waiting := len(l.queue[s]) > 0
	l.mu.Unlock()
	if waiting {
		l.Flush()
	}
	l.diskMu.Lock()
	defer l.diskMu.Unlock()
	for _, seg := range l.files.sites[s] {
		if seg.last.After(after) {
			paths = append(paths, l.files.pathOf(s, seg))
		}
	}
	return paths
}

func readSegment(path string, after time.Time) ([]accesslog.Entry, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // it has just been trimmed
	}
	return parseSegment(b, after), err
}

// parseSegment skips a line that a crash has damaged, or that is still being written. It reads from the
// end, because a reader that follows the log wants only the last lines.
func parseSegment(b []byte, after time.Time) (entries []accesslog.Entry) {
	for _, line := range slices.Backward(bytes.Split(b, []byte("\n"))) {
		var e accesslog.Entry
		if json.Unmarshal(line, &e) != nil || e.Time.IsZero() {
			continue
		}
		if !e.Time.After(after) {
			break
		}
		entries = append(entries, e)
	}
	slices.Reverse(entries)
	return entries
}
