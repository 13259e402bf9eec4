package guestconfig

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store/run"
)

// holdOf returns why the guests of an instance must not run its app, or nil.
func holdOf(s *crdt.Spec) *guest.Hold {
	awaited, again := s.Env[guest.VolumesVariable] == guest.VolumesAwaited, s.Env[guest.VolumesCommand]
	switch {
	case awaited && (again != "" || len(s.HeldFor) == 0):
		reason := guest.ReasonRestoringVolumes
		if again != "" {
			reason += "; if that was interrupted, run it again"
			if whole := reason + ": " + again; len(whole) <= guest.MaxReason/2 { // half a command is worse than none
				reason = whole
			}
		}
		return &guest.Hold{Code: codes.AwaitsData, Reason: reason}
	case slices.Contains(s.HeldFor, crdt.UnknownSecrets):
		return &guest.Hold{Code: codes.Held, Reason: "its app is held until its secrets are set; once it has all that it needs: form manage start " + s.Name}
	case len(s.HeldFor) > 0:
		return &guest.Hold{Code: codes.Held, Reason: HeldReason(s.HeldFor)}
	}
	return nil
}

// HeldReason describes an app that is held for some entries of crdt.Spec.HeldFor.
func HeldReason(names []string) string {
	return "its app is held until these secrets are set: " + strings.Join(run.DescribeSecrets(names), ", ")
}
