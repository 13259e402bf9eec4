package guestconfig

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/store/run"
)

// holdOf returns why the guests of an instance must not run its app, or nil.
func holdOf(s *crdt.Spec) *guestwire.Hold {
	awaited, again := s.Env[guestwire.VolumesVariable] == guestwire.VolumesAwaited, s.Env[guestwire.VolumesCommand]
	switch {
	case awaited && (again != "" || len(s.HeldFor) == 0):
		reason := guestwire.ReasonRestoringVolumes
		if again != "" {
			reason += "; if that was interrupted, run it again"
			if whole := reason + ": " + again; len(whole) <= guestwire.MaxReason/2 { // half a command is worse than none
				reason = whole
			}
		}
		return &guestwire.Hold{Code: codes.AwaitsData, Reason: reason}
	case slices.Contains(s.HeldFor, crdt.UnknownSecrets):
		return &guestwire.Hold{Code: codes.Held, Reason: "its app is held until its secrets are set; once it has all that it needs: form start " + s.Name}
	case len(s.HeldFor) > 0:
		return &guestwire.Hold{Code: codes.Held, Reason: HeldReason(s.HeldFor)}
	}
	return nil
}

// HeldReason describes an app that is held for some entries of crdt.Spec.HeldFor.
func HeldReason(names []string) string {
	return "its app is held until these secrets are set: " + strings.Join(run.DescribeSecrets(names), ", ")
}
