package backup

import (
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/fence"
)

func TestTheLabelsOfAManifestShowAFence(t *testing.T) {
	for f, want := range map[fence.Fence]string{{Egress: "a.test"}: fence.Kept, {Isolated: true}: fence.Kept, {Expires: 100}: "", {}: ""} {
		var s appspec.Spec
		s.SetFence(f)
		if m := Describe(s, 0); m.Settings.Labels[fence.Label] != want || m.Spec().Fence != f {
			t.Errorf("%+v: the labels are %v, and the fence is %+v", f, m.Settings.Labels, m.Spec().Fence)
		}
	}
}

func TestAStoredBackupThatLacksItsFenceIsClosed(t *testing.T) {
	m := Manifest{Settings: &Settings{Labels: map[string]string{fence.OlderLabel: fence.OlderValue}}}
	if s := m.Spec(); !m.LacksItsFence() || s.Fence != fence.Closed || len(s.Labels) > 0 {
		t.Errorf("the fence is %+v, and the labels are %v", s.Fence, s.Labels)
	}
}
