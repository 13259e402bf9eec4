package vmlog

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/guestwire/logfile"
)

func must(t interface{ Fatal(...any) }, err error) {
	if err != nil {
		t.Fatal(err)
	}
}

var epoch = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// replica has two run directories, an archive, and a clock that each record advances by a second.
type replica struct {
	t       *testing.T
	dir     string
	archive *Archive
	now     time.Time
}

func newReplica(t *testing.T) *replica {
	dir := t.TempDir()
	return &replica{t: t, dir: dir, archive: &Archive{Dir: filepath.Join(dir, "kept")}, now: epoch}
}

func (r *replica) path(run string) string { return filepath.Join(r.dir, run, "app.log") }

func (r *replica) start(run string, start Start, limit int64) *Writer {
	must(r.t, os.MkdirAll(filepath.Join(r.dir, run), 0o700))
	w, err := openWriter(logfile.LogAt(r.path(run)), start, limit, func() time.Time { r.now = r.now.Add(time.Second); return r.now })
	must(r.t, err)
	r.t.Cleanup(func() { must(r.t, w.Close()) })
	return w
}

func (r *replica) keep(run string) {
	must(r.t, r.archive.Keep("web", "owner", FilesAt(r.path(run), 0)))
	must(r.t, os.RemoveAll(filepath.Join(r.dir, run)))
}

func (r *replica) files() ([]File, error) {
	kept, err := r.archive.Files("web")
	return slices.Concat(FilesAt(r.path("next"), 0), FilesAt(r.path("now"), StartOf("old", "")), kept), err
}

func (r *replica) read(q Query) (texts []string) {
	q.Files = r.files
	for l, err := range Read(r.t.Context(), q) {
		must(r.t, err)
		texts = append(texts, l.Text)
	}
	return texts
}

func TestQueriesSpanReleases(t *testing.T) {
	r := newReplica(t)
	fmt.Fprintln(r.start("now", StartOf("one", ""), MaxFileBytes), "a")
	r.keep("now")
	two := r.start("now", StartOf("two", "x"), MaxFileBytes)
	fmt.Fprintln(two, "b")
	broken := r.start("next", StartOf("broken", ""), MaxFileBytes)
	fmt.Fprintln(broken, "c")
	fmt.Fprintln(two, "d")
	timeOfD := r.now
	fmt.Fprint(broken, "e")
	r.keep("next")
	fmt.Fprintln(r.start("next", StartOf("two", "y"), MaxFileBytes), "f")
	fmt.Fprintln(two, "g")
	for _, tt := range []struct {
		q    Query
		want string
	}{
		{Query{}, "a b c d e f g"}, {Query{Tail: 3}, "e f g"}, {Query{Tail: 99}, "a b c d e f g"}, {Query{Tail: -1}, ""},
		{Query{Since: timeOfD}, "d e f g"}, {Query{Since: timeOfD.Add(1)}, "e f g"}, {Query{Since: epoch.AddDate(999, 0, 0)}, ""},
		{Query{Pack: "broken", Tail: 15}, "c e"}, {Query{Pack: "two"}, "f"}, {Query{Pack: "unknown"}, ""},
	} {
		if got := strings.Join(r.read(tt.q), " "); got != tt.want {
			t.Errorf("%+v: %q, want %q", tt.q, got, tt.want)
		}
	}
	r.start("next", StartOf("two", "silent"), MaxFileBytes)
	if got := r.read(Query{Pack: "two"}); len(got) > 0 {
		t.Errorf("a start without output has the lines %q", got)
	}
}

func TestLinesOfAReleasedShimHaveNoTime(t *testing.T) {
	r := newReplica(t)
	must(t, os.Mkdir(filepath.Join(r.dir, "now"), 0o700))
	long := strings.Repeat("x", MaxLineBytes)
	for path, text := range map[string]string{r.path("now") + ".1": "first\n", r.path("now"): "2019-01-01T00:00:00Z second\n" + long + "cut"} {
		must(t, os.WriteFile(path, []byte(text), 0o600))
		must(t, os.Chtimes(path, epoch, epoch))
	}
	old := []string{"first", "2019-01-01T00:00:00Z second", long, "cut"}
	if got := r.read(Query{Pack: "old", Since: epoch}); !slices.Equal(got, old) {
		t.Errorf("got %.40q", got)
	}
	fmt.Fprintln(r.start("now", StartOf("old", "restarted"), MaxFileBytes), "new")
	if got := r.read(Query{}); !slices.Equal(got, append(old, "new")) {
		t.Errorf("after a restart: %.40q", got)
	}
	for l, err := range Read(t.Context(), Query{Files: r.files}) {
		if err != nil || l.Time.IsZero() != (l.Text != "new") {
			t.Errorf("%.40q has the time %v; %v", l.Text, l.Time, err)
		}
	}
	if got := r.read(Query{Since: r.now}); !slices.Equal(got, []string{"new"}) {
		t.Errorf("since the restart: %.40q", got)
	}
}

func TestAFollowerGetsEachLineOnce(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	here := true
	next, stop := iter.Pull2(Read(ctx, Query{Files: r.files, Follow: func() bool { return here }}))
	defer stop()
	want := func(texts ...string) {
		t.Helper()
		for _, text := range texts {
			if l, err, _ := next(); err != nil || l.Text != text {
				t.Fatalf("got %q, %v; want %q", l.Text, err, text)
			}
		}
	}
	old := r.start("now", 1, 100)
	fmt.Fprint(old, "one\nt")
	want("one")
	fmt.Fprint(old, "wo, longer than what still fits into the file\nrotated\n")
	want("two, longer than what still fits into the file", "rotated")
	fresh := r.start("next", 2, 1000)
	fmt.Fprintln(fresh, "beside")
	want("beside")
	for _, move := range [][2]string{{"now", "x"}, {"next", "now"}, {"x", "next"}} {
		must(t, os.Rename(filepath.Join(r.dir, move[0]), filepath.Join(r.dir, move[1])))
	}
	fmt.Fprint(old, "last words")
	r.keep("next")
	fmt.Fprintln(r.start("next", 3, 1000), "came and went")
	r.keep("next")
	fmt.Fprintln(fresh, "alone")
	want("last words", "came and went", "alone")
	here = false
	if l, err, more := next(); more || ctx.Err() != nil {
		t.Errorf("after the replica has left: %q, %v, %v", l.Text, err, ctx.Err())
	}
}

// However the output is cut into writes, the log has its last lines, each with a later time.
func TestOutputComesBackAsItWasWritten(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.log")
	forged := string(appendHeader(nil, 5, 0, '!'))
	rapid.Check(t, func(t *rapid.T) {
		files := FilesAt(path, 0)
		for _, f := range files {
			must(t, os.RemoveAll(f.Path))
		}
		limit := rapid.SampledFrom([]int64{200, MaxFileBytes}).Draw(t, "limit")
		w, err := openWriter(logfile.LogAt(path), 1, limit, func() time.Time { return epoch })
		must(t, err)
		defer w.Close()
		parts := rapid.SliceOf(rapid.SampledFrom([]string{"\n", "a", "b\nc", "\r", forged, "\n" + forged + "\n", strings.Repeat("x", MaxLineBytes)})).Draw(t, "writes")
		for _, p := range parts {
			fmt.Fprint(w, p)
		}
		var want, got []string
		for line := range strings.Lines(strings.Join(parts, "")) {
			for line = strings.TrimSuffix(line, "\n"); len(line) > MaxLineBytes; line = line[MaxLineBytes:] {
				want = append(want, line[:MaxLineBytes])
			}
			want = append(want, line)
		}
		last := epoch
		for l, err := range Read(t.Context(), Query{Files: func() ([]File, error) { return files, nil }}) {
			if err != nil || !l.Time.After(last) {
				t.Fatalf("%.40q at %v, after %v: %v", l.Text, l.Time, last, err)
			}
			got, last = append(got, l.Text), l.Time
		}
		if limit < MaxFileBytes {
			want = want[max(0, len(want)-max(1, len(got))):]
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got %.40q, want %.40q", got, want)
		}
	})
}

func TestKeptLogsAreBounded(t *testing.T) {
	for size, want := range map[int64]int{MaxFileBytes: MaxKeptBytes / MaxFileBytes, 10: maxKeptFiles} {
		r := newReplica(t)
		path := filepath.Join(r.dir, "app.log")
		for n := range want + 2 {
			must(t, os.WriteFile(path, nil, 0o600))
			must(t, os.Truncate(path, size))
			must(t, r.archive.Keep("web", "", FilesAt(path, Start(n))))
		}
		if kept, err := r.archive.Files("web"); err != nil || len(kept) != want || kept[0].Start != Start(want+1) {
			t.Errorf("files of %d bytes: kept %v, %v; want the last %d", size, kept, err, want)
		}
	}
}

func FuzzFile(f *testing.F) {
	f.Add(append(appendHeader([]byte("old\n"), 7, 1, ' '), "new\n\x1e12"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		complete, partial := cutIncompleteLine(data)
		if !bytes.Equal(slices.Concat(complete, partial), data) {
			t.Fatalf("%q was cut into %q and %q", data, complete, partial)
		}
		for rec := range merge([]chunk{newChunk(data, 0, epoch)}) {
			if len(rec.text) > MaxLineBytes || bytes.Contains(rec.text, []byte("\n")) || !bytes.Contains(data, rec.text) {
				t.Fatalf("line %q", rec.text)
			}
		}
	})
}
