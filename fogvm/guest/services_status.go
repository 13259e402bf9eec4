package guest

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/text/clip"
	"github.com/formthefog/formation/store/run"
)

// serviceState is a service with the latest report of its agent.
type serviceState struct {
	*Service
	status Status
	awaits string // the dependency that keeps it from starting
}

func (s serviceState) isCompleted() bool {
	return s.status.Phase == PhaseReady && s.status.Why.Code == codes.Completed
}

// isWell reports whether the service is ready, or as a job has completed.
func (s serviceState) isWell() bool {
	return s.isCompleted() || s.status.Phase == PhaseReady && !s.Job
}

func (s serviceState) isPublic() bool {
	return slices.ContainsFunc(s.Config.Expose, func(p Port) bool { return p.Public })
}

// satisfies reports whether a service that waits for s may start.
func (s serviceState) satisfies(d run.Dependency) bool {
	switch {
	case s.Stopped, d.Optional && s.status.Phase == PhaseFailed:
		return true
	case d.After == run.AfterCompletion:
		return s.isCompleted()
	case d.After == run.AfterReady:
		return s.status.Phase == PhaseReady
	}
	return s.status.Started
}

// combineStatuses returns the status of a VM with these services, and whether all are well.
//
// A release is ready once all its services are. After that it is proven, and a failing worker must
// not take the web server out of the ingress: the VM stays ready while its public services are, or
// without those while any service runs well. The reason then names the failing service.
func combineStatuses(all []serviceState, proven bool) (s Status, allWell bool) {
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
		}
	}
	switch {
	case completed:
		s.Phase, s.Why, s.Reason = PhaseReady, all[0].status.Why, all[0].status.Reason
	case worst == nil:
		s.Phase, s.Reason = PhaseReady, clip.KeepStart(strings.Join(notes, "; "), MaxReason)
	default:
		own := worst.describe()
		s.Phase, s.Why, s.Reason = own.Phase, own.Why, clip.KeepStart(worst.Name+": "+own.Reason, MaxReason)
		if proven && publicWell && (public || anyServes) {
			s.Phase = PhaseReady
		}
	}
	return s, worst == nil
}

// severity orders the services that are not well by how much they explain.
func (s serviceState) severity() int {
	if !s.status.Started && s.status.Phase == PhaseStarting {
		return 0 // it probably waits for another one
	}
	return 1 + max(0, slices.Index([]Phase{PhaseStarting, PhaseUnhealthy, PhaseFailed}, s.status.Phase))
}

// describe returns the service's status for users. It has a reason unless the service is well.
func (s serviceState) describe() Status {
	status := s.status
	switch {
	case s.Stopped:
		return Status{Phase: PhaseStopping, Reason: "stopped"}
	case s.isWell():
	case s.awaits != "" && status.Phase == PhaseStarting:
		status.Why, status.Reason = codes.Why{Code: codes.Starting}, "it waits for "+s.awaits
	case status.Phase == PhaseReady:
		status.Phase, status.Why, status.Reason = PhaseStarting, codes.Why{Code: codes.Starting}, "it has not completed yet"
	case status.Phase == PhaseStopping || status.Reason == "" && status.Phase == PhaseStarting:
		status.Phase, status.Why, status.Reason = PhaseStarting, codes.Why{Code: codes.Starting}, "it is starting"
	}
	return status
}

// LogPrefix begins each line of a service in the log of its VM.
func LogPrefix(service string) string { return service + " | " }

// linePrefixer writes whole lines with a prefix, so that the lines of services do not mix. It ends a
// line that is too long, or stays incomplete for a while. Writes to out must not fail.
type linePrefixer struct {
	prefix string
	out    io.Writer

	mu      sync.Mutex
	partial []byte
	timer   *time.Timer
}

const (
	maxPrefixedLine = 16 << 10
	partialLineTime = 2 * time.Second
)

func (l *linePrefixer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rest := append(l.partial, p...)
	var whole []byte
	for {
		line, after, found := bytes.Cut(rest, []byte("\n"))
		if len(line) > maxPrefixedLine {
			line, after = rest[:maxPrefixedLine], rest[maxPrefixedLine:]
		} else if !found {
			break
		}
		whole, rest = append(append(append(whole, l.prefix...), line...), '\n'), after
	}
	if l.timer != nil {
		l.timer.Stop()
	}
	if l.partial = slices.Clone(rest); len(rest) > 0 {
		l.timer = time.AfterFunc(partialLineTime, l.flush)
	}
	_, err := l.out.Write(whole)
	return len(p), err
}

func (l *linePrefixer) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.partial) > 0 {
		_, _ = io.WriteString(l.out, l.prefix+string(l.partial)+"\n") // never fails
		l.partial = nil
	}
}
