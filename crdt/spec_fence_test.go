package crdt

import (
	"errors"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

func TestOnlyTheOwnerChangesAFence(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	spec := appspec.Spec{Name: "box", Delegates: []stmt.Key{pub("ci")}}
	spec.SetFence(fence.Closed)
	id := w.createSpec(olga, spec)
	for what, change := range map[string]func(*appspec.Spec){
		"its list":  func(s *appspec.Spec) { s.Fence.Egress = "a.test" },
		"its label": func(s *appspec.Spec) { delete(s.Labels, fence.Label) },
	} {
		if _, err := w.delegate("ci", "olga", w.raws).Set(id, change); !errors.Is(err, ErrNotOwner) {
			t.Errorf("a delegate changes %s: %v", what, err)
		}
	}
	if _, err := olga.Set(id, func(s *appspec.Spec) { s.SetFence(fence.Fence{}) }); err != nil {
		t.Fatal(err)
	}
	if s, _ := olga.state.View().Instance(id); !s.EnforcedFence().IsZero() || len(s.Labels)+len(s.Unknown) > 0 {
		t.Errorf("without its fence: %+v", s)
	}
}

func TestFencesFailClosedBetweenVersions(t *testing.T) {
	newer, err := stmt.Marshal(map[string]any{"isolated": true, "ports": 443})
	if err != nil {
		t.Fatal(err)
	}
	var spec appspec.Spec
	spec.SetValues([]appspec.Op{{Key: "fence", Value: newer}})
	if !slices.Equal(spec.Critical, []string{"fence"}) {
		t.Errorf("with a newer fence: %+v", spec)
	}
	for label, value := range map[string]string{fence.Label: fence.Kept, fence.OlderLabel: fence.OlderValue} {
		w, olga, _ := confidentialWorld(t)
		id := w.createSpec(olga, appspec.Spec{Name: "copy", Labels: map[string]string{label: value}})
		for _, want := range []fence.Fence{fence.Closed, {}} { // its owner sees the fence, and can remove it
			w.keep(olga.Set(id, func(s *appspec.Spec) {
				if s.Fence != want {
					t.Errorf("with only the label %s: %+v, want %+v", label, s.Fence, want)
				}
				s.SetFence(fence.Fence{})
			}))
		}
	}
}

func TestAWrongClockOnlyStopsAnInstanceUntilItIsCorrected(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, appspec.Spec{Name: "box", Fence: fence.Fence{Expires: 100}})
	node := Local{w.merged()}
	node.expiring = map[appspec.DocID]fence.Fence{}
	for _, now := range []int64{99, 100, 50, 1 << 40} {
		node.SetTime(now)
		if s, _ := node.View().Instance(id); s.Expired != (now >= 100) || s.Expired != (s.Phase == appspec.PhaseStopped) || s.Expired != (s.EnforcedFence() == fence.Closed) {
			t.Errorf("at %d: %+v", now, s)
		}
	}
}

// signedValues returns the contract and the label in the signed bytes of a spec.
func signedValues(t *testing.T, a *Author, id string) (contract, label string) {
	t.Helper()
	doc, _ := appspec.ParseDocID(id)
	vals, err := a.state.mergedValues(a.state.liveDoc(doc))
	if err != nil {
		t.Fatal(err)
	}
	var s appspec.Spec
	for _, op := range vals {
		s.SetValue(op.Key, op.Value)
	}
	return s.Partition, s.Labels[fence.OlderLabel]
}

func TestOnlyTheSignedBytesHaveTheMarksOfAFence(t *testing.T) {
	for _, contract := range []string{"", appspec.PartitionKeep} {
		w, olga, _ := confidentialWorld(t)
		id := w.createSpec(olga, appspec.Spec{Name: "box", Partition: contract})
		ci, marked := []stmt.Key{pub("ci")}, contract+"+fenced-in"
		for _, step := range []struct {
			fence           fence.Fence
			delegates       []stmt.Key
			contract, label string
		}{
			{fence.Closed, nil, contract, fence.OlderValue},
			{fence.Closed, ci, marked, fence.OlderValue},
			{fence.Fence{Expires: 100}, ci, marked, ""},
			{fence.Fence{}, ci, contract, ""},
			{fence.Fence{Egress: "a.test"}, ci, marked, fence.OlderValue},
			{fence.Fence{Egress: "a.test"}, nil, contract, fence.OlderValue},
		} {
			w.keep(olga.Set(id, func(s *appspec.Spec) { s.SetFence(step.fence); s.Delegates = step.delegates }))
			if step.delegates != nil {
				w.keep(w.delegate("ci", "olga", w.raws).Set(id, func(s *appspec.Spec) { s.Restart++ }))
				olga = w.author("olga", w.raws)
			}
			if contract, label := signedValues(t, olga, id); contract != step.contract || label != step.label {
				t.Errorf("%+v: signed are the contract %q and the label %q", step, contract, label)
			}
			if s, _ := olga.state.View().Instance(id); s.Fence != step.fence || s.Partition != contract || s.Labels[fence.OlderLabel] != "" {
				t.Errorf("%+v: the spec is %+v", step, s)
			}
		}
	}
}
