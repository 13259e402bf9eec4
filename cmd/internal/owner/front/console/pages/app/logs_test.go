package app

import (
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestABatchHasOnlyTheLatestMatchesAndClipsThem(t *testing.T) {
	q := &logQueue{search: "error"}
	for n := range 3 * maxLines {
		for _, text := range []string{"fine", "ERROR " + strconv.Itoa(n) + " " + strings.Repeat("é", maxLineBytes)} {
			if err := q.add(api.LogLine{Text: text}, false); err != nil {
				t.Fatal(err)
			}
		}
	}
	b := q.take()
	if len(b.Lines) != maxLines || b.Skipped != 2*maxLines {
		t.Fatalf("the batch has %d lines, and skips %d", len(b.Lines), b.Skipped)
	}
	if text := b.Lines[0].Text; !strings.HasPrefix(text, "ERROR 2000 ") || len(text) > maxLineBytes+50 || !utf8.ValidString(text) {
		t.Errorf("its first line has %d bytes: %.40q", len(text), text)
	}
	if b = q.take(); b.Lines == nil || len(b.Lines) > 0 || b.Skipped > 0 {
		t.Errorf("the next batch is %+v", b)
	}
}

func TestASearchSeesTheTextAsATerminalShowsIt(t *testing.T) {
	const line = "\x1b[1;31mERROR\x1b(B\x1b[m \x1b]8;;https://example.com\x1b\\disk\x1b]8;;\a full"
	for search, want := range map[string]int{"error disk full": 1, "31m": 0} {
		q := &logQueue{search: search}
		if err := q.add(api.LogLine{Text: line}, false); err != nil {
			t.Fatal(err)
		}
		if got := q.take().Lines; len(got) != want {
			t.Errorf("the search for %q finds %+v", search, got)
		}
	}
}
