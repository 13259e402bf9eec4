package refusals

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func refuse(t *testing.T, l *List, owner byte, instance, reason string) {
	t.Helper()
	if err := l.Add(Entry{Owner: stmt.Key{owner}, Instance: instance, Reason: reason}); err != nil {
		t.Fatal(err)
	}
}

func TestRefusalsOutliveARestartUntilTheyAreUndone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "refusals.json")
	l := must(Open(path))
	refuse(t, l, 1, "", "spam")
	refuse(t, l, 2, "shop", "typo")
	refuse(t, l, 2, "shop", "phishing")
	l = must(Open(path))
	for _, c := range []struct {
		owner            byte
		instance, reason string
	}{{1, "any", "spam"}, {1, "", "spam"}, {2, "shop", "phishing"}, {2, "blog", ""}, {2, "", ""}, {3, "shop", ""}} {
		if reason, refused := l.Refuses(stmt.Key{c.owner}, c.instance); reason != c.reason || refused != (c.reason != "") {
			t.Errorf("%v: %q, %v", c, reason, refused)
		}
	}
	if err := l.Remove(stmt.Key{1}, ""); err != nil {
		t.Fatal(err)
	}
	if left := must(Open(path)).Entries(); len(left) != 1 || left[0].Instance != "shop" {
		t.Errorf("left: %v", left)
	}
}

func TestADamagedFileRefusesToOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "refusals.json")
	if err := os.WriteFile(path, []byte("[{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("got %v", err)
	}
}

func TestOldRefusalsThatStillMatterArePublishedFirst(t *testing.T) {
	l := must(Open(filepath.Join(t.TempDir(), "refusals.json")))
	for owner := range byte(40) {
		refuse(t, l, owner+1, "", "")
	}
	got := l.ToPublish(func(r nodelabel.Refusal) bool { return r.Owner[0] == 1 })
	if len(got) != nodelabel.MaxPublishedRefusals || got[0].Owner[0] != 1 || got[1].Owner[0] != 40 {
		t.Errorf("got %v", got)
	}
}
