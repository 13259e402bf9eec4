package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// parkedCause explains a parked replica that no node is about to get.
func parkedCause(w world.World, s *appspec.Spec, c crdt.Claim) cause {
	why := shortageReason(w, s, "no node")
	return cause{why.code, "has its data on " + w.NodeName(c.Node) + ", and " + why.text}
}

// awaitedTakeover explains why a copied slot has no holder that may run it. It is empty if it has one.
// The code is AwaitsCopy if that should pass by itself.
func awaitedTakeover(w world.World, s *appspec.Spec, slot int) cause {
	if d := w.CopiedSlot(s, slot); !d.Exists() || w.IsGivenUp(s, d) {
		return cause{}
	}
	switch r, _ := w.CopiesOf(s, slot, 0); {
	case !r.HolderAbsent && !r.Waiting:
		return cause{}
	case !s.HasCopies() && w.IsAbandoned(w.CopiedSlot(s, slot)):
		return cause{codes.AwaitsCopy, r.Text}
	case r.Takeover.Node.IsZero():
		return cause{codes.NodeSilent, r.Text}
	case r.NeedsOwner && !slices.ContainsFunc(r.Missing, func(k stmt.Key) bool { return !w.IsOut(k) }):
		return cause{codes.NeedsTakeover, r.Text}
	default:
		return cause{codes.AwaitsCopy, r.Text}
	}
}

// awaitedVolumesText explains why a slot waits for the node that DeadVolumeHolder has returned.
func awaitedVolumesText(w world.World, s *appspec.Spec, node stmt.Key) cause {
	switch name := w.NodeName(node); {
	case s.HasCopies() && w.NodeRecord(node) == nil:
		return cause{codes.NodeSilent, fmt.Sprintf(world.ReasonNoCopyLeft, s.Name)}
	case !w.MayRun(s, node):
		return cause{codes.NoNode, fmt.Sprintf("waits for %s, which has its data and has lost its vouch; name that node with --on, or restore a backup", name)}
	case !world.HasVolumes(s):
		return cause{codes.NodeSilent, fmt.Sprintf("waits for %s, which has its disk and does not answer", name)}
	default:
		return cause{codes.NodeSilent, fmt.Sprintf("waits for %s, which has its volumes and does not answer", name)}
	}
}

// votersWithoutKeys warns if too few of the signed voters can hold the key for a guest to get enough answers.
func votersWithoutKeys(w world.World, s *appspec.Spec) cause {
	if s.Grant == nil || !s.HasCopies() || len(s.Voters) == 0 {
		return cause{}
	}
	able := lists.Count(s.Voters, func(k stmt.Key) bool { return w.MayKeepKeys(s, k) })
	if 2*able > len(s.Voters) {
		return cause{}
	}
	return cause{
		codes.Ready, fmt.Sprintf("only %d of its %d voters can run confidential guests, so each start needs form secret sync %s; choose others with --voters",
			able, len(s.Voters), s.Name),
	}
}

// whyNotUndone completes the status of a replica that is not ready. It is empty unless the replica is stranded.
func whyNotUndone(w world.World, s *appspec.Spec, c crdt.Claim) string {
	if !world.IsStranded(s, &c) {
		return ""
	}
	return fmt.Sprintf("; this release is not undone, because the previous disk stayed on %[1]s: ship a release that works, "+
		"or run form move %[2]s/%[3]d --to %[1]s and then form manage rollback %[2]s", w.NodeName(c.Release.DiskOn), s.Name, c.Slot)
}

// cause is a reason with its code.
type cause struct {
	code codes.Code
	text string
}

// shortageReason explains why no further node can run a replica. nobody is "no node" or "no other
// node". Nodes that the spec allows, but that lack capacity, are listed first.
func shortageReason(w world.World, s *appspec.Spec, nobody string) cause {
	if s.GPU != "" && !slices.ContainsFunc(w.Nodes, func(n crdt.Node) bool { return n.GPU != "" }) {
		return cause{codes.NoNode, "no node offers a GPU; remove the GPU line from the Formfile, and ship again"}
	}
	code, used := codes.NoNode, w.UsageByNode()
	var why, elsewhere []string
	small := *s
	small.VCPU, small.MemoryBytes, small.DiskBytes = 1, 1, 1
	for _, j := range assessNodes(w, s) {
		if j.Reason == "" || j.Reason == world.ReasonNotNamed {
			continue
		}
		if _, refused := nodelabel.RefusalIn(w.NodeRecord(j.Node).Labels, s); refused {
			code, why = codes.Refused, append([]string{w.NodeName(j.Node) + " " + j.Reason}, why...)
			continue
		}
		text := fmt.Sprintf("%s %s", w.NodeName(j.Node), j.Reason)
		if what, ok := strings.CutPrefix(j.Reason, "its "); ok {
			text = fmt.Sprintf("%s's %s", w.NodeName(j.Node), what)
		}
		if n := w.NodeRecord(j.Node); n != nil && w.IneligibleReason(n, &small) != "" {
			elsewhere = append(elsewhere, text)
		} else {
			why = append(why, text)
			lacksMemory := n != nil && (nodelabel.IsShortOfMemory(n.Labels) || used[n.Key].Memory+place.Room(*s).Memory > n.Total.Memory)
			if lacksMemory && w.IsAvailable(n) && code != codes.Refused {
				code = codes.NoMemory
			}
		}
	}
	why = append(why, elsewhere...)
	if len(s.Operators) > 0 {
		nobody += " among its hosts"
	}
	if len(why) == 0 {
		return cause{code, nobody + " is available"}
	}
	const most = 4
	if len(why) > most {
		why = append(why[:most], fmt.Sprintf("and %d more", len(why)-most))
	}
	return cause{code, nobody + " is eligible: " + strings.Join(why, "; ")}
}
