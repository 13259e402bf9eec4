package guest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

// serviceState is a service with the latest report of its agent.
type serviceState struct {
	*guestwire.Service
	status guestwire.Status
	awaits string // the dependency that keeps it from starting
}

func (s serviceState) isCompleted() bool {
	return s.status.Phase == guestwire.PhaseReady && s.status.Why.Code == codes.Completed
}

// isWell reports whether the service is ready, or as a job has completed.
func (s serviceState) isWell() bool {
	return s.isCompleted() || s.status.Phase == guestwire.PhaseReady && !s.Job
}

func (s serviceState) isPublic() bool {
	return slices.ContainsFunc(s.Config.Expose, func(p guestwire.Port) bool { return p.Public })
}

// satisfies reports whether a service that waits for s may start.
func (s serviceState) satisfies(d run.Dependency) bool {
	switch {
	case s.Stopped, d.Optional && s.status.Phase == guestwire.PhaseFailed:
		return true
	case d.After == run.AfterCompletion:
		return s.isCompleted()
	case d.After == run.AfterReady:
		return s.status.Phase == guestwire.PhaseReady
	}
	return s.status.Started
}

// combineStatuses returns the status of a VM with these services, and whether all are well.
//
// A release is ready once all its services are. After that it is proven, and a failing worker must
// not take the web server out of the ingress: the VM stays ready while its public services are, or
// without those while any service runs well. The reason then names the failing service.
func combineStatuses(all []serviceState, proven bool) (s guestwire.Status, allWell bool) {
	all = slices.DeleteFunc(slices.Clone(all), func(m serviceState) bool { return m.Stopped })
	var worst *serviceState
	var notes []string
	public, publicWell, anyServes, completed := false, true, false, len(all) > 0
	for i, m := range all {
		s.Restarts += m.status.Restarts
		completed = completed && m.isCompleted()
		anyServes = anyServes || m.isWell() && !m.isCompleted()
		if m.isPublic() {
			public, publicWell = true, publicWell && m.isWell()
		}
		switch {
		case !m.isWell() && (worst == nil || m.severity() > worst.severity()):
			worst = &all[i]
		case m.isWell() && !m.isCompleted() && m.status.Reason != "":
			notes, s.Why = append(notes, m.Name+": "+m.status.Reason), m.status.Why
		case m.isCompleted() && m.Config.RunOnce != "": // without any reason, form up assumes that the service still runs
			notes, s.Why = append(notes, m.Name+" has completed"), cmp.Or(s.Why, codes.Why{Code: codes.Ready})
		}
	}
	switch {
	case completed:
		s.Phase, s.Why, s.Reason = guestwire.PhaseReady, all[0].status.Why, all[0].status.Reason
	case worst == nil:
		s.Phase, s.Reason = guestwire.PhaseReady, clip.KeepStart(strings.Join(notes, "; "), guestwire.MaxReason)
	default:
		own := worst.describe()
		s.Phase, s.Why, s.Reason = own.Phase, own.Why, clip.KeepStart(worst.Name+": "+own.Reason, guestwire.MaxReason)
		if proven && publicWell && (public || anyServes) {
			s.Phase = guestwire.PhaseReady
		}
	}
	return s, worst == nil
}

// hasStartingBackend reports whether a service is still starting that others may need for their answers: one with a port,
// or one that they depend on.
func hasStartingBackend(all []serviceState) bool {
	return slices.ContainsFunc(all, func(m serviceState) bool {
		needsIt := func(o serviceState) bool {
			return slices.ContainsFunc(o.DependsOn, func(d run.Dependency) bool { return d.Service == m.Name })
		}
		return !m.Stopped && !m.Job && m.describe().Phase == guestwire.PhaseStarting &&
			(len(m.Config.Expose)+len(m.Config.ImagePorts) > 0 || slices.ContainsFunc(all, needsIt))
	})
}

// severity orders the services that are not well by how much they explain.
func (s serviceState) severity() int {
	if !s.status.Started && s.status.Phase == guestwire.PhaseStarting {
		return 0 // it probably waits for another one
	}
	return 1 + max(0, slices.Index([]guestwire.Phase{guestwire.PhaseStarting, guestwire.PhaseUnhealthy, guestwire.PhaseFailed}, s.status.Phase))
}

// describe returns the service's status for users. It has a reason unless the service is well.
func (s serviceState) describe() guestwire.Status {
	status := s.status
	switch {
	case s.Stopped:
		return guestwire.Status{Phase: guestwire.PhaseStopping, Reason: "stopped"}
	case s.isWell():
	case s.awaits != "" && status.Phase == guestwire.PhaseStarting:
		status.Why, status.Reason = codes.Why{Code: codes.Starting}, "it waits for "+s.awaits
	case status.Phase == guestwire.PhaseReady:
		status.Phase, status.Why, status.Reason = guestwire.PhaseStarting, codes.Why{Code: codes.Starting}, "it has not completed yet"
	case status.Phase == guestwire.PhaseStopping || status.Reason == "" && status.Phase == guestwire.PhaseStarting:
		status.Phase, status.Why, status.Reason = guestwire.PhaseStarting, codes.Why{Code: codes.Starting}, "it is starting"
	}
	return status
}
