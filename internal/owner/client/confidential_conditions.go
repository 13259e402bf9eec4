package client

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// A running guest keeps its key. So a wrong condition in a grant would show only at the next restart, when the owner
// may be away.

// checkGrantChange compares new conditions with the hosts and the owner's instances. before is zero for a new instance.
func (c *Client) checkGrantChange(ctx context.Context, before, after crdt.Spec, i api.Instance) error {
	if after.Grant == nil {
		return nil
	}
	if before.Grant != nil && !grant.AcceptSameProcessors(before.Grant, after.Grant) {
		if err := c.checkProcessors(ctx, before.Grant, after, i); err != nil {
			return err
		}
	}
	added := after.Grant.PlainPeers
	if before.Grant != nil {
		added = MissingFrom(added, before.Grant.PlainPeers)
	}
	if len(added) == 0 {
		return nil
	}
	v, err := c.loadSpecs(ctx, after.Owner)
	if err != nil {
		return err
	}
	for _, s := range v.InstancesOf(after.Owner) {
		added = MissingFrom(added, namesOf(s))
	}
	for _, name := range added {
		progress.Warn(ctx, KindConfidential, "--plain-peer: you have no instance named %s; the guests will accept any that gets this name later\n"+
			"hint: to take it back, pass --plain-peer %[1]s-", name)
	}
	return nil
}

// checkProcessors refuses a grant that shuts out a replica's host, or all hosts, unless the instance is stopped. It
// warns about other hosts. Placement knows nothing of processors, so such a replica would wait on its host for ever.
func (c *Client) checkProcessors(ctx context.Context, was *crdt.Grant, after crdt.Spec, i api.Instance) error {
	hosts, err := c.listHosts(ctx, after)
	if err != nil {
		return err
	}
	asked := slices.DeleteFunc(liveHosts(i), func(k stmt.Key) bool {
		n, _ := hosts.find(k)
		return !hosts.allows(n)
	})
	reports := c.askForKeyRequests(ctx, i.ID, asked, SurveyTimeout)
	var refusals []string
	accepted, losesHost, losesReplica := 0, false, false
	for _, node := range slices.SortedFunc(maps.Keys(reports), stmt.Key.Compare) {
		isKnown, refusal := grant.JudgeProcessor(after.Grant, reports[node].Endorsement)
		if refusal == nil {
			if isKnown {
				accepted++
			}
			continue
		}
		refusals = append(refusals, fmt.Sprintf("%s: %v", c.NodeName(ctx, node), refusal))
		if _, earlier := grant.JudgeProcessor(was, reports[node].Endorsement); earlier == nil { // never stand in the way of a repair
			losesHost = true
			losesReplica = losesReplica || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == node && holdsSlot(r) })
		}
	}
	list := strings.Join(refusals, "\n")
	switch {
	case i.Desired.Phase != string(crdt.PhaseStopped) && (losesReplica || losesHost && accepted == 0):
		return usererr.Errorf(api.ExitFailed, "with these conditions, %s could not start again on its hosts; nothing was changed\n%s", i.Name, list).
			Hint("correct --chip or --min-firmware, or name other hosts with --on").
			Hint("to change them before the hosts meet them, first run: form manage stop %s", i.Name)
	case len(refusals) > 0:
		progress.Warn(ctx, KindConfidential, "the grant of %s would refuse the guests of some hosts, which can then neither run it nor take it over\n%s", i.Name, list)
	case accepted == 0:
		progress.Warn(ctx, KindConfidential, "no host of %s shows its processor now, so form cannot check that any meets these conditions", i.Name)
	}
	return ctx.Err()
}

// isReplicaRefused reports whether the grant refuses the processor of a replica that waits for its key.
func (c *Client) isReplicaRefused(ctx context.Context, i api.Instance) bool {
	g := c.knownGrant(i.ID)
	if g == nil {
		return false
	}
	var waiting []stmt.Key
	for _, r := range i.Replicas {
		if r.Code == codes.AwaitsKey {
			waiting = append(waiting, r.Node)
		}
	}
	for _, report := range c.askForKeyRequests(ctx, i.ID, sortedKeys(waiting), SurveyTimeout) {
		if _, refusal := grant.JudgeProcessor(g, report.Endorsement); refusal != nil {
			return true
		}
	}
	return false
}

func conditionsHint(name string) string {
	return fmt.Sprintf("form manage inspect %s shows its conditions; to change them: form manage update %[1]s, with --on, --min-firmware or --chip", name)
}
