package reconcile

import (
	"testing"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// Plan repeats a decision until the view has its claims. It is reported once, with the name of its
// instance, even if that was deleted.
func TestDecisionsAreReportedOnce(t *testing.T) {
	var told []Replica
	owner := stmt.Key{7}
	r := &Reconciler{
		cfg:     Config{Decided: func(_ plan.Decision, of Replica) { told = append(told, of) }},
		applied: map[string]vmDefinition{"i-1": {VM: vmspec.VM{Guest: guestwire.Config{Hostname: "web"}}, Owner: owner}},
	}
	d := plan.Decision{Slot: plan.Slot{Instance: "i", Slot: 1}, Change: plan.Stopped}
	for _, decisions := range [][]plan.Decision{{d}, {d}, nil, {d}} {
		r.reportDecisions(decisions)
	}
	if want := (Replica{Instance: "i", Slot: 1, Name: "web", Owner: owner}); len(told) != 2 || told[0] != want {
		t.Errorf("reported %+v, want %+v twice", told, want)
	}
}
