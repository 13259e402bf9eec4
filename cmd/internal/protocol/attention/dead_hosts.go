package attention

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/codes"
)

// The kinds of findings about the replicas of a dead node.
const (
	AwaitsTakeover = "awaits-takeover" // the nodes mend this by themselves
	StartedEmpty   = "started-empty"
)

// takeoverQueue has the listed replicas that wait for another node, in the order in which each node takes its share over.
type takeoverQueue []plan.Slot

func newTakeoverQueue(list []api.Instance) (q takeoverQueue) {
	for _, i := range list {
		if i.Status != api.StatusPending || appinfo.LacksCopies(i) || i.Code == codes.NoMajority {
			continue
		}
		for _, r := range appinfo.DisplacedReplicas(i) {
			if p, _ := i.ProtectionOf(r.Slot); r.Live == "dead" && !p.NeedsOwner {
				q = append(q, plan.Slot{Instance: i.ID, Slot: r.Slot})
			}
		}
	}
	slices.SortFunc(q, plan.Slot.Compare)
	return slices.Compact(q) // services share their VM's slots
}

// ofTakeovers tells how far the nodes are with each replica of a dead node.
func ofTakeovers(i api.Instance, queue takeoverQueue, names crdt.NodeNames) (found []Finding) {
	severity := Warning
	if appinfo.IsDown(i) {
		severity = Critical
	}
	for _, r := range appinfo.DisplacedReplicas(i) {
		f := OfApp(severity, AwaitsTakeover, i, ReplicaName(i, r.Slot)+" is down: ")
		switch at, isQueued := slices.BinarySearchFunc(queue, plan.Slot{Instance: i.ID, Slot: r.Slot}, plan.Slot.Compare); {
		case isQueued:
			f.Place = at + 1
			f.Text += fmt.Sprintf("%s does not answer; the replica is number %d of %d in the queue for a takeover", names.Show(r.Node), f.Place, len(queue))
		case r.Live == "dead":
			f.Text += names.Show(r.Node) + " does not answer"
		default:
			f.Text += fmt.Sprintf("%s does not answer; the replica is starting on %s", names.Show(r.Replaces), names.Show(r.Node))
		}
		f.About = strconv.Itoa(r.Slot)
		found = append(found, f)
	}
	return found
}

// ofEmptyStarts reports the replicas that have left their files on a dead node.
func ofEmptyStarts(i api.Instance, names crdt.NodeNames) (found []Finding) {
	for _, r := range i.Replicas {
		if r.StartedEmpty {
			f := OfApp(Warning, StartedEmpty, i, fmt.Sprintf("%s was started on an empty disk on %s: its earlier files are only on %s, which does not answer",
				ReplicaName(i, r.Slot), names.Show(r.Node), names.Show(r.Replaces)))
			f.About = strconv.Itoa(r.Slot)
			found = append(found, f)
		}
	}
	return found
}
