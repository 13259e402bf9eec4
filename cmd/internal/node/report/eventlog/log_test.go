package eventlog

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
)

var at = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func add(l *Log, texts ...string) {
	for _, text := range texts {
		l.Add(history.PastEvent{Time: at, Kind: "test", Text: text})
	}
}

// texts returns the texts of a log's events, in order.
func texts(l *Log) string {
	found, _, _ := l.Select(0, func(*history.PastEvent) bool { return true })
	var out []string
	for _, e := range found {
		out = append(out, e.Text)
	}
	return strings.Join(out, " ")
}

func open(t *testing.T, dir string, b history.Limits) *Log {
	t.Helper()
	l := Open(dir, b, slog.New(slog.DiscardHandler))
	t.Cleanup(l.Close)
	return l
}

func TestARestartLosesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "history")
	for i, want := range []string{"a0 b0", "a0 b0 a1 b1", "a0 b0 a1 b1 a2 b2"} {
		l := open(t, dir, history.DefaultLimits)
		add(l, fmt.Sprint("a", i), fmt.Sprint("b", i))
		if got := texts(l); got != want {
			t.Errorf("start %d: got %q, want %q", i, got, want)
		}
		l.Close()
	}
}

func TestATornLastLineIsLeftOut(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir, history.DefaultLimits)
	add(l, "whole", "torn")
	l.Close()
	path := filepath.Join(dir, newFile)
	info, err := os.Stat(path)
	if err == nil {
		err = os.Truncate(path, info.Size()-5)
	}
	if err != nil {
		t.Fatal(err)
	}
	l = open(t, dir, history.DefaultLimits)
	add(l, "next")
	l.Close()
	if got := texts(open(t, dir, history.DefaultLimits)); got != "whole next" {
		t.Errorf("got %q", got)
	}
}

// Add does not wait for a full disk, and no event is lost when there is room again.
func TestEventsSurviveAFullDisk(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, newFile)
	if err := os.Symlink("/dev/full", path); err != nil {
		t.Skip("there is no /dev/full: ", err)
	}
	l := open(t, dir, history.DefaultLimits)
	add(l, "a", "b")
	if got := texts(l); got != "a b" {
		t.Errorf("while the disk is full: got %q", got)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	add(l, "c")
	l.Close()
	if got := texts(open(t, dir, history.DefaultLimits)); got != "a b c" {
		t.Errorf("after it: got %q", got)
	}
}

func TestTheOldestAreDropped(t *testing.T) {
	const many = 1000
	for name, b := range map[string]history.Limits{"events": {Events: 40, Bytes: 1 << 20}, "bytes": {Events: many, Bytes: 8 << 10}} {
		dir := t.TempDir()
		l := open(t, dir, b)
		for i := range many {
			add(l, fmt.Sprint(i))
		}
		l.Close()
		for _, l := range []*Log{l, open(t, dir, b)} {
			got := strings.Fields(texts(l))
			if n := len(got); n == 0 || n > b.Events || got[n-1] != fmt.Sprint(many-1) {
				t.Errorf("%s: got %q", name, got)
			}
		}
		size := int64(0)
		for _, name := range []string{newFile, oldFile} {
			if info, err := os.Stat(filepath.Join(dir, name)); err == nil {
				size += info.Size()
			}
		}
		if size > int64(b.Bytes) {
			t.Errorf("%s: the files take %d bytes, more than the limit", name, size)
		}
	}
}

func TestDroppedEventsAreCounted(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("/dev/full", filepath.Join(dir, newFile)); err != nil {
		t.Skip("there is no /dev/full: ", err)
	}
	l := open(t, dir, history.Limits{Events: 2, Bytes: 1 << 20})
	add(l, "a", "b", "c", "d", "e")
	l.Close()
	if got := l.Dropped(); got != 3 {
		t.Errorf("%d are dropped, want 3", got)
	}
}

func TestSelectContinuesFromItsCursor(t *testing.T) {
	l := open(t, t.TempDir(), history.DefaultLimits)
	add(l, "a", "b")
	all := func(*history.PastEvent) bool { return true }
	_, next, more := l.Select(0, all)
	select {
	case <-more:
		t.Fatal("Select signalled more events before any was added")
	default:
	}
	add(l, "c")
	<-more
	if found, _, _ := l.Select(next, all); len(found) != 1 || found[0].Text != "c" {
		t.Errorf("got %v", found)
	}
}

// Parts of the text come from guests and other nodes, and a terminal shows it.
func TestTextIsOnePrintableLine(t *testing.T) {
	l := open(t, t.TempDir(), history.DefaultLimits)
	add(l, "a\x1b[2J\nb\xff"+strings.Repeat("x", 5000))
	got := texts(l)
	if strings.ContainsAny(got, "\x1b\n") || len(got) > maxText || !strings.HasSuffix(got, "…") {
		t.Errorf("got %d bytes: %q", len(got), got)
	}
}
