package backups

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestBackupOfAReplicaThatStartedEmptyIsRestoredOnlyByChoice(t *testing.T) {
	for _, tt := range []struct {
		name, birth, id   string
		approved, refused bool
	}{
		{name: "the data has moved", birth: "first"},
		{name: "it started empty", birth: "second", refused: true},
		{name: "the owner names the backup", birth: "second", id: "new"},
		{name: "the owner has asked for the backup", birth: "second", approved: true},
	} {
		l := List{Backups: []Listed{
			{ID: "old", Name: "db", Node: stmt.Key{1}, Made: time.Unix(1, 0), birth: "first", in: &series.Series{}},
			{ID: "new", Name: "db", Node: stmt.Key{2}, Made: time.Unix(2, 0), birth: tt.birth, approved: tt.approved, in: &series.Series{}},
		}}
		if got, err := l.Newest(tt.id); got.ID != "new" || (err != nil) != tt.refused {
			t.Errorf("%s: %s, %v", tt.name, got.ID, err)
		}
	}
}
