package vmlog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

const followInterval = 200 * time.Millisecond

// Line is one line of output, without its line break.
type Line struct {
	Time time.Time // zero: unknown
	Text string
}

// File names a log file that may exist.
type File struct {
	Path  string
	Start Start // of its lines that have none
	Final bool  // nothing is appended any more
	Kept  bool  // it is final, and no other file will get this path
}

// Query selects lines. Tail and Pack apply only to the lines that exist already.
type Query struct {
	// Files lists the files, newest first. If a file may be renamed, its old name comes first.
	Files func() ([]File, error)
	// Follow, if set, makes the reader wait for more lines for as long as it returns true.
	Follow func() bool
	// Since omits earlier lines. A line without a time is omitted only if it is certainly earlier.
	Since time.Time
	Tail  int    // only this many of the last lines; 0: all; negative: none
	Pack  string // only the lines of the latest start of this pack; "": all
}

// Read returns the lines of all files in order of time. An error is the last element. The end of
// ctx is not an error.
func Read(ctx context.Context, q Query) iter.Seq2[Line, error] {
	return func(yield func(Line, error) bool) {
		r := reader{Query: q, finished: map[string]bool{}}
		defer r.close()
		for first := true; ; first = false {
			more := q.Follow != nil && q.Follow()
			chunks, err := r.readNew(!more)
			if err != nil {
				yield(Line{}, fmt.Errorf("read log: %w", err))
				return
			}
			for line := range r.selectLines(chunks, first) {
				if !yield(line, nil) {
					return
				}
			}
			if !more || !wakeup.Sleep(ctx, followInterval) {
				return
			}
		}
	}
}

// reader identifies files by their inodes, and keeps them open, because their names change.
type reader struct {
	Query
	open     []*openFile     // oldest first
	finished map[string]bool // paths of kept files that were opened
}

type openFile struct {
	File
	f       *os.File
	info    fs.FileInfo
	partial []byte // the start of a line that is not complete yet
}

func (r *reader) close() {
	for _, o := range r.open {
		o.f.Close()
	}
}

// openNew opens the files that are not open yet.
func (r *reader) openNew() (found bool, err error) {
	files, err := r.Files()
	if err != nil {
		return false, err
	}
	known := len(r.open)
	for _, file := range files {
		if r.finished[file.Path] {
			continue
		}
		f, err := os.Open(file.Path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return false, err
		}
		info, err := f.Stat()
		if err != nil {
			return false, errors.Join(err, f.Close())
		}
		if file.Kept {
			r.finished[file.Path] = true
		}
		if at := slices.IndexFunc(r.open, func(o *openFile) bool { return os.SameFile(o.info, info) }); at >= 0 {
			r.open[at].Final, r.open[at].Kept = file.Final, file.Kept
			f.Close()
			continue
		}
		r.open = slices.Insert(r.open, known, &openFile{File: file, f: f, info: info})
	}
	return len(r.open) > known, nil
}

// readNew returns what was written since the last call. With last, that includes incomplete lines.
func (r *reader) readNew(last bool) ([]chunk, error) {
	// A file that moves between the listing and its opening is found by the next listing.
	for range 3 {
		if found, err := r.openNew(); err != nil {
			return nil, err
		} else if !found {
			break
		}
	}
	var chunks []chunk
	for _, o := range slices.Clone(r.open) {
		info, err := o.f.Stat()
		if err != nil {
			return nil, err
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		done := o.Kept || stat != nil && stat.Nlink == 0
		data, err := io.ReadAll(io.LimitReader(o.f, 2*MaxFileBytes))
		if err != nil {
			return nil, err
		}
		data, o.partial = append(o.partial, data...), nil
		if !last && !done && !o.Final {
			data, o.partial = cutIncompleteLine(data)
		}
		if len(data) > 0 {
			chunks = append(chunks, newChunk(data, o.Start, info.ModTime()))
		}
		if done {
			o.f.Close()
			r.open = slices.DeleteFunc(r.open, func(other *openFile) bool { return other == o })
		}
	}
	return chunks, nil
}

// selectLines applies the query. past is false for lines that were written after the first read.
func (r *reader) selectLines(chunks []chunk, past bool) iter.Seq[Line] {
	var start Start
	oneStart, found := past && r.Pack != "", false
	if oneStart {
		start, found = latestStart(chunks, StartOf(r.Pack, ""))
	}
	selected := func(yield func(record) bool) {
		for rec, at := range merge(chunks) {
			wanted := !rec.marker && !time.Unix(0, at).Before(r.Since) && (!oneStart || found && rec.start == start)
			if wanted && !yield(rec) {
				return
			}
		}
	}
	return func(yield func(Line) bool) {
		skip := 0
		if past && r.Tail != 0 {
			for range selected {
				skip++
			}
			skip -= r.Tail
		}
		for rec := range selected {
			if skip--; skip >= 0 {
				continue
			}
			line := Line{Text: string(rec.text)}
			if rec.nanos != 0 {
				line.Time = time.Unix(0, rec.nanos).UTC()
			}
			if !yield(line) {
				return
			}
		}
	}
}

// latestStart returns the start of a pack that began last. Two starts may run at the same time.
func latestStart(chunks []chunk, pack Start) (start Start, found bool) {
	seen := map[Start]bool{}
	for rec := range merge(chunks) {
		// A stored log may have lines without a time. Their position does not show when their start began.
		if rec.start.hasPackOf(pack) && (!found || rec.marker || rec.nanos != 0 && !seen[rec.start]) {
			start, found = rec.start, true
		}
		seen[rec.start] = true
	}
	return start, found
}

// LastLine returns the last non-empty line of s that contains want.
func LastLine(s, want string) string {
	all := strings.Split(s, "\n")
	for i := len(all) - 1; i >= 0; i-- {
		if line := strings.TrimSpace(all[i]); line != "" && strings.Contains(line, want) {
			return line
		}
	}
	return ""
}
