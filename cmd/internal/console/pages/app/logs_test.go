package app

import (
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/formthefog/formation/cmd/internal/api"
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
