package events

import (
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
)

func TestEachReachedLimitIsRecordedOnce(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	for range 1000 {
		c.RecordLimit(appspec.Spec{ID: "a", Name: "chat"}, "their share")
		c.RecordLimit(appspec.Spec{}, "the limit of one address")
	}
	checkEvents(t, recorded(), `SELF refuses visitors of chat, because they have reached their share
SELF refuses visitors, because they have reached the limit of one address`)
}
