package events

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
)

func TestChangesOfCopiesAreRecordedButDoNotFloodTheHistory(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	c.RecordCopyEvent(copies.Event{ID: "id-1", Kind: copies.TookOver, Node: stmt.Key{2}})
	for range 100 {
		c.RecordCopyEvent(copies.Event{ID: "id-1", Kind: copies.StandbyInStep, Node: stmt.Key{2}})
		c.RecordCopyEvent(copies.Event{ID: "id-1", Kind: copies.StandbyDropped, Node: stmt.Key{2}, Text: "its disk is full"})
	}
	want := "SELF took the data of web/1 over from OTHER" +
		strings.Repeat("\nSELF has a copy of web/1 in step on OTHER\nSELF no longer counts the copy of web/1 on OTHER: its disk is full", 5)
	if got := recorded(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
