package events

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A flood is counted instead of listed, and takes nothing from the budget of another key.
func TestUsesCannotFillTheHistory(t *testing.T) {
	events, recorded := newTestRecorder(t, t.TempDir())
	u := NewUseRecorder(events, nil)
	owner := stmt.Key{7}
	use := func(by stmt.Key) {
		u.Record(api.Use{Caller: api.Caller{Owner: by}, Instance: appspec.Spec{
			ID: "i", Owner: owner,
			Policy: appspec.Policy{Name: "web"},
		}, Kind: api.UseExec, Action: "run sh in", Refused: by != owner})
	}
	expect := func(text string, want int) {
		t.Helper()
		if got := strings.Count(recorded(), text); got != want {
			t.Errorf("%d events have %q, want %d", got, text, want)
		}
	}
	for i := range 1000 {
		use(stmt.Key{8, byte(i), byte(i >> 8)})
	}
	for range useBurst + 1 {
		use(owner)
	}
	expect("refused to let the key", useBurst)
	expect("let the owner's key", useBurst)

	u.renewBudgets()
	expect("of another owner run sh in web/0 (the last of 900 requests within a minute)", 1)
	expect("let the owner's key", useBurst+1)

	u.renewBudgets() // a quiet minute earns one event
	use(owner)
	use(owner)
	expect("let the owner's key", useBurst+2)
	for range useBurst + 1 {
		u.renewBudgets()
	}
	if len(u.budgets) > 0 {
		t.Errorf("%d budgets of quiet keys are kept", len(u.budgets))
	}
}
