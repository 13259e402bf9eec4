package state

import (
	"errors"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/fence"
)

func TestOnlyTheOwnerChangesAFence(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	spec := Spec{Name: "box", Delegates: []stmt.Key{pub("ci")}}
	spec.SetFence(fence.Closed)
	id := w.createSpec(olga, spec)
	for what, change := range map[string]func(*Spec){
		"its list":  func(s *Spec) { s.Fence.Egress = "a.test" },
		"its label": func(s *Spec) { delete(s.Labels, fence.Label) },
	} {
		if _, err := w.delegate("ci", "olga", w.raws).Set(id, change); !errors.Is(err, ErrNotOwner) {
			t.Errorf("a delegate changes %s: %v", what, err)
		}
	}
	if _, err := olga.Set(id, func(s *Spec) { s.SetFence(fence.Fence{}) }); err != nil {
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
	var spec Spec
	if spec.setValues([]Op{{Key: keyFence, Value: newer}}); !slices.Equal(spec.Critical, []string{keyFence}) {
		t.Errorf("with a newer fence: %+v", spec)
	}
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, Spec{Name: "copy", Labels: map[string]string{fence.Label: fence.Kept}})
	for _, want := range []fence.Fence{fence.Closed, {}} { // its owner sees the fence, and can remove it
		_, err := olga.Set(id, func(s *Spec) {
			if s.Fence != want {
				t.Errorf("with only the label: %+v, want %+v", s.Fence, want)
			}
			s.SetFence(fence.Fence{})
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestAWrongClockOnlyStopsAnInstanceUntilItIsCorrected(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, Spec{Name: "box", Fence: fence.Fence{Expires: 100}})
	node := Local{w.merged()}
	node.expiring = map[DocID]fence.Fence{}
	for _, now := range []int64{99, 100, 50, 1 << 40} {
		node.SetTime(now)
		if s, _ := node.View().Instance(id); s.Expired != (now >= 100) || s.Expired != (s.Phase == PhaseStopped) || s.Expired != (s.EnforcedFence() == fence.Closed) {
			t.Errorf("at %d: %+v", now, s)
		}
	}
}
