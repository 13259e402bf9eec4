package grant

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

func hasVolumes(s *appspec.Spec) bool { return s.Labels[nodelabel.Volumes] == nodelabel.VolumesKept }

// hasMarks reports whether the guests of s refuse older disks.
func hasMarks(s *appspec.Spec) bool { return s.Grant != nil && (hasVolumes(s) || s.HasCopies()) }

// AllowOlder lets the next guests of some slots accept older disks, but no empty volumes. It leaves an ordinary
// spec unchanged.
func AllowOlder(s *appspec.Spec, slots ...int) {
	for _, slot := range slots {
		AllowEmpty(s, slot)
		RequireData(s, slot)
	}
}

// RequireData makes the guests of a slot refuse empty volumes, until the owner allows them again.
func RequireData(s *appspec.Spec, slot int) {
	if s.Grant != nil && hasVolumes(s) {
		changed := s.Grant.Slot(slot)
		changed.Filled = true
		s.Grant = s.Grant.WithSlot(changed)
	}
}

// RequireMarkedData is RequireData for each slot whose volumes have one of the verified marks. Marks from before the
// owner last allowed another disk do not count.
func RequireMarkedData(s *appspec.Spec, marks []custody.Mark) (changed bool) {
	for _, m := range marks {
		if s.Grant == nil || !hasVolumes(s) || m.Instance != s.ID || m.Disk != string(custody.VolumesDisk) || m.Slot < 0 || m.Slot >= s.Replicas {
			continue
		}
		if slot := s.Grant.Slot(m.Slot); !slot.Filled && slot.Rewinds == m.Rewinds {
			RequireData(s, m.Slot)
			changed = true
		}
	}
	return changed
}

// AllowEmpty lets the next guests of some slots accept older and empty disks. It leaves an ordinary spec unchanged.
func AllowEmpty(s *appspec.Spec, slots ...int) {
	for _, slot := range slots {
		if s.Grant != nil {
			s.Grant = custody.Rewind(s.Grant, slot)
		}
	}
}

// Follow completes any change of a spec. A slot that is scaled away may later start anew. So may a root disk that
// loses its copies: its marks would refuse its successor when the copies return.
func Follow(before appspec.Spec, s *appspec.Spec) {
	SetLabels(s)
	if before.Grant != nil && s.Grant != nil && before.HasCopies() && !s.HasCopies() {
		for slot := range min(s.Replicas, before.Replicas) {
			if next := s.Grant.Slot(slot); next.Rewinds == before.Grant.Slot(slot).Rewinds {
				next.Rewinds++
				s.Grant = s.Grant.WithSlot(next)
			}
		}
	}
	for slot := s.Replicas; slot < before.Replicas && before.Grant != nil; slot++ {
		if hasMarks(&before) || before.Grant.Slot(slot).Filled {
			AllowEmpty(s, slot)
		}
	}
}
