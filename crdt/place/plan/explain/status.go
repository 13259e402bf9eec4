package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// The statuses of an instance, as form status prints them.
const (
	Pending = "PENDING"
	Success = "SUCCESS"
	Failure = "FAILURE"
)

// Status returns the status of an instance and the reason for it, as a node with this World sees
// them.
//
//   - SUCCESS: every replica serves the current spec. Or at least one does and no eligible node is
//     left; the reason then names the shortage. Or no replica runs, because the instance is stopped
//     or each guest has switched itself off.
//   - FAILURE: no replica serves and nothing is left to try, or a change cannot be rolled out.
//   - PENDING: anything else.
func Status(w world.World, s *appspec.Spec) (word, reason string) {
	word, reason, _ = StatusWithCode(w, s)
	return word, reason
}

// StatusWithCode is Status with the code of the reason. If the reason quotes a replica's, the code is
// that replica's too.
func StatusWithCode(w world.World, s *appspec.Spec) (word, reason string, code codes.Code) {
	s = world.ActiveSpec(s)
	if r := world.UnsupportedReason(s); r != "" {
		return Failure, r, codes.Unsupported
	}
	if s.Phase == appspec.PhaseStopped {
		return stoppedStatus(w, s)
	}
	if why := place.OutOfBounds(*s); why != "" {
		return Failure, why, codes.Unsupported
	}
	if why := w.LostMajorityReason(s); why != "" {
		return Pending, "this side of the partition " + why + ", too few to run it here; it runs on the side with the majority, if there is one", codes.NoMajority
	}
	t := summarizeSlots(w, s)
	switch {
	case t.ready == s.Replicas && t.current == s.Replicas:
		note := cmp.Or(t.note, votersWithoutKeys(w, s))
		return Success, note.text, cmp.Or(note.code, codes.Ready)
	case t.resting == s.Replicas && t.resting > 0:
		return Success, t.broken.text, t.broken.code
	case t.undone.text != "" && t.returning.text != "":
		return Pending, t.readyPrefix(s) + t.returning.text + "; " + t.undone.text, codes.Undone
	case t.undone.text != "":
		return Failure, t.undone.text + wording.WithSeparator("; ", t.broken.text), codes.Undone
	case t.rolling.text != "" && t.broken.text != "":
		return Failure, "the change cannot be rolled out: " + t.broken.text, orIfVague(t.broken.code, codes.ChangeRefused)
	}
	if next := cmp.Or(t.busy, t.vacant, t.rolling); next.text != "" {
		return Pending, t.readyPrefix(s) + next.text, next.code
	}
	if t.ready > 0 {
		missing := t.missingReason(w, s, "no other node")
		return Success, t.readyPrefix(s) + missing.text + wording.WithSeparator("; ", t.note.text), missing.code
	}
	missing := t.missingReason(w, s, "no node")
	return Failure, missing.text, missing.code
}

// orIfVague returns code, or otherwise if code tells nothing.
func orIfVague(code, otherwise codes.Code) codes.Code {
	if code == "" || code == codes.Other || code == codes.KeepsSize {
		return otherwise
	}
	return code
}

func stoppedStatus(w world.World, s *appspec.Spec) (string, string, codes.Code) {
	for _, c := range w.Claims[s.ID] {
		if !w.IsDead(c.Node) && c.Phase != crdt.ClaimStopped && c.Phase != crdt.ClaimFailed {
			if c.Why().Code == codes.AwaitsData && world.ReplacesLostData(s, c) {
				return Pending, fmt.Sprintf("replica %d %s", c.Slot, c.Reason), codes.AwaitsData
			}
			return Pending, fmt.Sprintf("replica %d is stopping", c.Slot), codes.Stopping
		}
	}
	if s.Expired {
		return Success, "stopped: its lifetime has ended", codes.Stopped
	}
	return Success, "stopped", codes.Stopped
}

// slotSummary counts the slots of an instance. Each cause describes the first slot of its kind, and
// is empty if there is none.
type slotSummary struct {
	ready       int   // slots with a replica that serves
	current     int   // ready slots at the current spec
	resting     int   // slots whose VM has ended by its own choice; they also count as broken
	busy        cause // a slot that is starting
	vacant      cause // a vacant slot that some node may still claim
	broken      cause // a slot that failed or is unhealthy
	rolling     cause // a slot that serves an older spec
	note        cause // a slot that serves, though something is wrong with it
	quota       cause // a slot over its owner's quota; it also counts as broken
	undone      cause // a slot that has given up the release
	returning   cause // such a slot, while it starts the previous release
	unplaceable cause // a vacant slot that no node can claim
}

// missingReason explains why replicas are missing. It names every cause that needs a remedy of its
// own. nobody is as in shortageReason.
func (t slotSummary) missingReason(w world.World, s *appspec.Spec, nobody string) cause {
	if t.broken.text == "" {
		return shortageReason(w, s, nobody)
	}
	text := t.broken.text
	if t.quota != t.broken {
		text += wording.WithSeparator("; ", t.quota.text)
	}
	// If no replica runs, the failure already explains why the nodes claim no other slot.
	if t.unplaceable.text != "" && (t.ready > 0 || t.quota == t.broken) {
		text += "; " + t.unplaceable.text + ", and " + shortageReason(w, s, nobody).text
	}
	return cause{cmp.Or(t.quota.code, t.broken.code), text}
}

func (t slotSummary) readyPrefix(s *appspec.Spec) string {
	return fmt.Sprintf("%d of %d replicas ready: ", t.ready, s.Replicas)
}

func summarizeSlots(w world.World, s *appspec.Spec) slotSummary {
	// A node's World has its own claims even if they no longer count for any other node.
	claims := slices.DeleteFunc(slices.Clone(w.WithoutStale(w.Claims[s.ID])), func(c crdt.Claim) bool { return w.HasLostVouch(s, c.Node) })
	var t slotSummary
	first := func(to *cause, code codes.Code, format string, args ...any) {
		if to.text == "" {
			*to = cause{code, fmt.Sprintf(format, args...)}
		}
	}
	survey := world.Survey{World: w, Usage: w.UsageByNode()}
	takers := map[int]bool{}
	if vacant, _ := survey.FindVacantSlots(s, claims); len(vacant) > 0 && survey.HasTaker(s, claims) {
		for _, v := range vacant {
			takers[v.Slot] = true
		}
	}
	for slot := range s.Replicas {
		best, ok := w.DisplayedClaim(s, claims, slot)
		code, over := best.Why().Code, survey.ExcessOf(s, slot)
		refusal := strings.TrimPrefix(best.Reason, plan.ReasonChangeRefused)
		node, stranded := w.DeadVolumeHolder(s, claims, slot)
		awaited := awaitedTakeover(w, s, slot)
		undone := best.WhyUndone(s)
		if undone != "" {
			first(&t.undone, codes.Undone, "the release was undone, because it failed: %s", undone)
		}
		switch {
		case undone != "" && best.Ready:
			t.ready++
			if best.Release.Restart != s.Fallback.Restart {
				first(&t.returning, code, "replica %d is about to restart the previous release", slot)
			}
		case undone != "" && (best.Phase == crdt.ClaimUnhealthy || best.Phase == crdt.ClaimFailed):
			first(&t.broken, code, "the previous release fails too, in replica %d: %s", slot, cmp.Or(best.Reason, "no reason given"))
		case undone != "":
			first(&t.returning, code, "replica %d starts the previous release%s", slot, wording.WithSeparator(": ", best.Reason))
		case over.Why != "":
			if ok && best.Ready {
				t.ready++
				if over.Change {
					first(&t.rolling, codes.ChangeRefused, "replica %d keeps its old settings", slot)
				}
			}
			first(&t.broken, codes.OverQuota, "replica %d is %s", slot, over.Why)
			first(&t.quota, codes.OverQuota, "replica %d is %s", slot, over.Why)
		case ok && best.Ready && awaited.code != codes.NeedsTakeover: // a ready app may wait for its flushes
			t.ready++
			if best.SpecGeneration >= s.Generation {
				t.current++
				if best.Reason != "" {
					if t.note.code == codes.KeepsSize && code != codes.KeepsSize {
						t.note = cause{} // a mere notice must not hide another replica's problem
					}
					first(&t.note, code, "replica %d: %s", slot, best.Reason)
				}
			} else if code == codes.ChangeRefused {
				first(&t.rolling, codes.ChangeRefused, "replica %d keeps its old settings", slot)
				first(&t.broken, code, "replica %d on %s: %s", slot, w.NodeName(best.Node), refusal)
			} else if code == codes.StartsBeside || code == codes.Switching {
				first(&t.rolling, code, "replica %d %s", slot, best.Reason)
			} else if s.Replicas == 1 {
				first(&t.rolling, codes.AwaitsRollout, "replica %d has not applied the latest change yet", slot)
			} else {
				first(&t.rolling, codes.AwaitsRollout, "replica %d waits for its turn in the rollout", slot)
			}
		case ok && world.IsRefused(best) && !takers[slot] && (best.Copy == nil || best.Copy.Handover == 0):
			first(&t.broken, codes.Refused, "replica %d is stopped on %s, which keeps its data: %s", slot, w.NodeName(best.Node), best.Reason)
		case awaited.text != "" && awaited.code == codes.AwaitsCopy:
			first(&t.vacant, awaited.code, "replica %d %s", slot, awaited.text)
		case awaited.text != "":
			first(&t.broken, awaited.code, "replica %d %s", slot, awaited.text)
		case world.IsParked(best) && code == codes.NoNode:
			why := parkedCause(w, s, best)
			first(&t.broken, why.code, "replica %d %s", slot, why.text)
		case stranded:
			why := awaitedVolumesText(w, s, node)
			first(&t.broken, why.code, "replica %d %s", slot, why.text)
		case takers[slot]:
			first(&t.vacant, codes.AwaitsNode, "replica %d waits for a node", slot)
		case !ok || world.IsOutdatedFailure(s, best):
			first(&t.unplaceable, codes.NoNode, "replica %d has no node", slot)
		case best.SpecGeneration < s.Generation:
			// The state of the previous release tells nothing about this one.
			if code == codes.ChangeRefused {
				first(&t.broken, code, "replica %d on %s: %s", slot, w.NodeName(best.Node), refusal)
			} else if code == codes.FetchesPack || code == codes.StartsBeside || code == codes.Switching {
				first(&t.busy, code, "replica %d on %s %s", slot, w.NodeName(best.Node), best.Reason)
			} else {
				first(&t.busy, codes.AwaitsRollout, "replica %d on %s is about to restart for the latest change", slot, w.NodeName(best.Node))
			}
		case isAtRest(best):
			t.resting++
			first(&t.broken, code, "replica %d is stopped: %s", slot, best.Reason)
		case best.Phase == crdt.ClaimFailed:
			first(&t.broken, cmp.Or(code, codes.Other), "replica %d failed: %s%s", slot, cmp.Or(best.Reason, "no reason given"), whyNotUndone(w, s, best))
		case best.Phase == crdt.ClaimUnhealthy:
			first(&t.broken, cmp.Or(code, codes.Other), "replica %d is unhealthy: %s%s", slot, cmp.Or(best.Reason, "no reason given"), whyNotUndone(w, s, best))
		default:
			text := fmt.Sprintf("replica %d is %s on %s", slot, best.Phase, w.NodeName(best.Node)) + wording.WithSeparator(": ", best.Reason)
			first(&t.busy, orIfVague(code, codes.Starting), "%s%s", text, whyNotUndone(w, s, best))
		}
	}
	return t
}

// isAtRest reports whether the VM of a claim has ended by its guest's choice, and stays off.
func isAtRest(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped && (c.Why().Code == codes.SwitchedOff || c.Why().Code == codes.TaskAbandoned)
}
