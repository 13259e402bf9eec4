package gate

import (
	"cmp"
	"context"
	"encoding/base64"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

var phases = []guestwire.Phase{guestwire.PhaseStarting, guestwire.PhaseReady, guestwire.PhaseUnhealthy, guestwire.PhaseFailed, guestwire.PhaseStopping}

const (
	heartbeat = guestwire.StatusInterval / 2
	// maxSilence is counted in heartbeats, because the host can make a guest's time jump.
	maxSilence = 12
)

// censorStatus builds a status for the host from the agent's. It copies only the fields that it names.
func (r *replica) censorStatus(from guestwire.Status) guestwire.Status {
	s := guestwire.Status{
		Phase: guestwire.PhaseUnhealthy, Restarts: from.Restarts, Overdue: from.Overdue, Disk: from.Disk, Volumes: from.Volumes, MeshFollows: true,
	}
	s.Written, s.HasWrittenAll = from.Written.OrUnknown(), from.HasWrittenAll
	if slices.Contains(phases, from.Phase) {
		s.Phase = from.Phase
	}
	if slices.Contains(guestwire.UnsyncedSteps, from.UnsyncedSeconds) {
		s.UnsyncedSeconds = from.UnsyncedSeconds
	}
	switch code, hold := from.Why.Code, r.config.Hold; {
	case from.Reason == "":
	case hold != nil && code == hold.Code: // from the spec, which the host knows
		s.Why.Code, s.Reason = code, guestwire.ClipReason(hold.Reason)
	case guestwire.PublicReason(code) != "":
		s.Why.Code, s.Reason = code, guestwire.PublicReason(code)
	default:
		s.Why.Code, s.Reason = codes.Other, guestwire.PublicReason(codes.Other)
	}
	if from.SSHHostKey != "" && !r.IsLocked() {
		s.SSHHostKey = guestwire.HostKeySeed(r.Key.HostKeySeed(r.Launch.Slot)).Public()
	}
	if s.MeshKey = from.MeshKey; s.MeshKey != "" { // guestwire.Conn.Run has checked that it is a key
		s.MeshKeyProof = base64.RawStdEncoding.EncodeToString(r.Key.ProveMeshKey(r.Launch.Slot, s.MeshKey))
	}
	return s
}

// censorForOwner builds the status for the owner of a locked release: the host's, and the number with which the
// app has ended.
func (r *replica) censorForOwner(from guestwire.Status) guestwire.Status {
	s := r.censorStatus(from)
	switch ended := guestwire.DescribeExit(codes.Why{Code: s.Why.Code, ExitCode: from.Why.ExitCode}); {
	case ended != "":
		s.Why.ExitCode, s.Reason = from.Why.ExitCode, ended
	case s.Why.Code == codes.Other:
		s.Reason = "a locked guest does not give this reason"
	}
	return s
}

// setOwn replaces the gate's own status, unless that is final. detail is a reason for the owner, or "".
func (g *gate) setOwn(s *guestwire.Status, detail string) {
	g.mu.Lock()
	isSame := g.own != nil && *g.own == *s && g.detail == detail
	g.mu.Unlock()
	if isSame { // an update would wake the caller again
		return
	}
	g.update(func() {
		if !g.isFinal {
			g.own, g.detail = s, detail
		}
	})
}

// setFinal sets the last status of the boot. Only the first call counts.
func (g *gate) setFinal(s guestwire.Status) {
	g.update(func() {
		if !g.isFinal {
			g.own, g.detail, g.isFinal = &s, "", true
		}
	})
}

// takeReport records a status of the agent.
func (g *gate) takeReport(s guestwire.Status) {
	g.update(func() {
		if g.reported, g.silence = s, 0; !g.isFinal {
			g.own = nil
		}
	})
}

func (g *gate) statusForHost() guestwire.Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.own != nil {
		return *g.own
	}
	return g.noteSilence(g.replica.censorStatus(g.reported))
}

func (g *gate) statusForOwner() guestwire.Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.own == nil && g.replica.IsLocked() {
		return g.noteSilence(g.replica.censorForOwner(g.reported))
	} else if g.own == nil {
		return g.noteSilence(g.reported)
	}
	s := *g.own
	s.Reason = guestwire.ClipReason(cmp.Or(g.detail, s.Reason))
	return s
}

// noteSilence keeps the gate's heartbeats from hiding an agent that hangs. g.mu is held.
func (g *gate) noteSilence(s guestwire.Status) guestwire.Status {
	if g.silence >= maxSilence && s.Phase != guestwire.PhaseStopping {
		s.Phase, s.Why, s.Reason = guestwire.PhaseUnhealthy, codes.Why{Code: codes.AgentSilent}, "the guest's agent does not answer"
	}
	return s
}

// sendStatuses sends each new status, and repeats it at each heartbeat.
func (g *gate) sendStatuses(ctx context.Context) {
	tick := time.NewTicker(heartbeat)
	defer tick.Stop()
	var sent guestwire.Status
	for {
		changed, out := g.nextChange(), g.statuses
		s := g.statusForHost()
		if s == sent {
			out = nil
		}
		select {
		case out <- s:
			sent = s
		case <-changed:
		case <-g.refresh:
		case <-tick.C:
			sent = guestwire.Status{}
			g.mu.Lock()
			g.silence++
			g.mu.Unlock()
		case <-ctx.Done():
			return
		}
	}
}

// announce returns when the final status has left the guest, or when ctx ends. The writer takes a status only
// after it has written the previous one, so the second send waits for the first.
func (g *gate) announce(ctx context.Context) {
	wakeup.Put(ctx, g.refresh, struct{}{}) // else an older status could follow the final one
	for range 2 {
		wakeup.Put(ctx, g.statuses, g.statusForHost())
	}
}
