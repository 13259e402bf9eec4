package sitelog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
)

// An instance's entries are lines of JSON in segments: files named OWNER.INSTANCE.NANOSECONDS, after the time
// of their first entry. A segment expires as a whole, with that entry.
const (
	segmentSize = 256 << 10
	segmentSpan = 6 * time.Hour
	blockSize   = 4 << 10 // the least that a file costs
)

type segment struct {
	first, last time.Time // last may be too late
	size        int64
	isOpen      bool // entries may be appended: this run has written all of it
}

func (s *segment) cost() int64 { return (s.size/blockSize + 1) * blockSize }

// files is the folder of a Log.
type files struct {
	dir                    string
	maxBytes, maxOwnerSize int64
	sites                  map[accesslog.Site][]*segment // oldest first; never empty
}

func (f *files) pathOf(s accesslog.Site, seg *segment) string {
	return filepath.Join(f.dir, fmt.Sprintf("%s.%s.%d", s.Owner, s.Instance, seg.first.UnixNano()))
}

// load lists the segments, and returns a time that no entry is later than.
func (f *files) load() (last time.Time, err error) {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return last, err
	}
	all, err := os.ReadDir(f.dir) // sorted by name, and so by time
	if err != nil {
		return last, err
	}
	for _, file := range all {
		parts := strings.Split(file.Name(), ".")
		nanos, err := strconv.ParseInt(parts[len(parts)-1], 10, 64)
		if len(parts) != 3 || err != nil {
			continue // not ours
		}
		info, err := file.Info()
		if err != nil {
			return last, err
		}
		s, first := accesslog.Site{Owner: parts[0], Instance: parts[1]}, time.Unix(0, nanos)
		if earlier := f.sites[s]; len(earlier) > 0 {
			earlier[len(earlier)-1].last = first
		}
		f.sites[s] = append(f.sites[s], &segment{first: first, last: first.Add(segmentSpan), size: info.Size()})
		if first.After(last) {
			last = first.UTC()
		}
	}
	return last, nil
}

// write appends entries, and returns how many are written.
func (f *files) write(s accesslog.Site, entries []accesslog.Entry) (written int, err error) {
	var lines bytes.Buffer
	enc := json.NewEncoder(&lines)
	enc.SetEscapeHTML(false)
	for written < len(entries) {
		seg, n := f.segmentFor(s, entries[written].Time), written
		for lines.Reset(); n < len(entries) && seg.takes(entries[n].Time, lines.Len()); n++ {
			if err := enc.Encode(&entries[n]); err != nil {
				return written, err
			}
			seg.last = entries[n].Time
		}
		seg.size += int64(lines.Len())
		if err := appendFile(f.pathOf(s, seg), lines.Bytes()); err != nil {
			seg.isOpen = false // it may end in half a line
			return written, errors.Join(err, f.correctSize(s, seg))
		}
		written = n
	}
	return written, nil
}

// correctSize measures the last segment after a failed write, and forgets it if it has nothing.
func (f *files) correctSize(s accesslog.Site, seg *segment) error {
	if info, err := os.Stat(f.pathOf(s, seg)); err == nil && info.Size() > 0 {
		seg.size = info.Size()
		return nil
	}
	return f.remove(s, len(f.sites[s])-1)
}

func (s *segment) takes(t time.Time, pending int) bool {
	return s.isOpen && s.size+int64(pending) < segmentSize && t.Sub(s.first) < segmentSpan && !t.Before(s.last)
}

func (f *files) segmentFor(s accesslog.Site, t time.Time) *segment {
	if all := f.sites[s]; len(all) > 0 && all[len(all)-1].takes(t, 0) {
		return all[len(all)-1]
	}
	seg := &segment{first: t, last: t, isOpen: true}
	f.sites[s] = append(f.sites[s], seg)
	return seg
}

func appendFile(path string, b []byte) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(b)
	return errors.Join(err, file.Close())
}

// remove forgets a segment even if its file stays. The next start then finds the file again.
func (f *files) remove(s accesslog.Site, at int) error {
	err := os.Remove(f.pathOf(s, f.sites[s][at]))
	if f.sites[s] = slices.Delete(f.sites[s], at, at+1); len(f.sites[s]) == 0 {
		delete(f.sites, s)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// trim removes the segments that have expired, and then the oldest of the largest owner's largest
// instance until the limits hold.
func (f *files) trim(now time.Time) (err error) {
	var total int64
	owners, sites := map[string]int64{}, map[accesslog.Site]int64{}
	charge := func(s accesslog.Site, bytes int64) {
		total, owners[s.Owner], sites[s] = total+bytes, owners[s.Owner]+bytes, sites[s]+bytes
	}
	for s, all := range f.sites {
		for at := len(all) - 1; at >= 0; at-- {
			if now.Sub(all[at].first) >= Retention {
				err = errors.Join(err, f.remove(s, at))
			} else {
				charge(s, all[at].cost())
			}
		}
	}
	for {
		var largest accesslog.Site
		for s := range f.sites {
			if mine, theirs := owners[s.Owner], owners[largest.Owner]; mine > theirs || mine == theirs && sites[s] > sites[largest] {
				largest = s
			}
		}
		if total <= f.maxBytes && owners[largest.Owner] <= f.maxOwnerSize {
			return err
		}
		charge(largest, -f.sites[largest][0].cost())
		err = errors.Join(err, f.remove(largest, 0))
	}
}
