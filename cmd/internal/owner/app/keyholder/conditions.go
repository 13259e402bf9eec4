package keyholder

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/internal/codes"
)

// A running guest keeps its key. So a wrong condition in a grant would show only at the next restart, when the owner
// may be away.

// CheckGrantChange compares new conditions with the hosts and the owner's instances. before is zero for a new instance.
func CheckGrantChange(ctx context.Context, c *client.Client, before, after appspec.Spec, i api.Instance) error {
	if after.Grant == nil {
		return nil
	}
	if before.Grant != nil && !grant.AcceptSameProcessors(before.Grant, after.Grant) {
		if err := checkProcessors(ctx, c, before.Grant, after, i); err != nil {
			return err
		}
	}
	added := after.Grant.PlainPeers
	if before.Grant != nil {
		added = appinfo.MissingFrom(added, before.Grant.PlainPeers)
	}
	if len(added) == 0 {
		return nil
	}
	v, err := c.LoadSpecs(ctx, after.Owner)
	if err != nil {
		return err
	}
	for _, s := range v.InstancesOf(after.Owner) {
		added = appinfo.MissingFrom(added, client.NamesOf(s))
	}
	for _, name := range added {
		progress.Warn(ctx, client.KindConfidential, "--plain-peer: you have no instance named %s; the guests will accept any that gets this name later\n"+
			"hint: to take it back, pass --plain-peer %[1]s-", name)
	}
	return nil
}

// checkProcessors refuses a grant that shuts out a replica's host, or all hosts, unless the instance is stopped. It
// warns about other hosts. Placement knows nothing of processors, so such a replica would wait on its host for ever.
func checkProcessors(ctx context.Context, c *client.Client, was *appspec.Grant, after appspec.Spec, i api.Instance) error {
	hosts, err := hosting.Load(ctx, c, after)
	if err != nil {
		return err
	}
	asked := slices.DeleteFunc(appinfo.LiveHosts(i), func(k stmt.Key) bool {
		n, _ := hosts.Find(k)
		return !hosts.Allows(n)
	})
	reports := AskForRequests(ctx, c, i.ID, asked, client.SurveyTimeout)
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
			losesReplica = losesReplica || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == node && appinfo.HoldsSlot(r) })
		}
	}
	list := strings.Join(refusals, "\n")
	switch {
	case i.Desired.Phase != string(appspec.PhaseStopped) && (losesReplica || losesHost && accepted == 0):
		return usererr.Errorf(api.ExitFailed, "with these conditions, %s could not start again on its hosts; nothing was changed\n%s", i.Name, list).
			Hint("correct --chip or --min-firmware, or name other hosts with --on").
			Hint("to change them before the hosts meet them, first run: {form stop %s}", i.Name)
	case len(refusals) > 0:
		progress.Warn(ctx, client.KindConfidential, "the grant of %s would refuse the guests of some hosts, which can then neither run it nor take it over\n%s",
			i.Name, list)
	case accepted == 0:
		progress.Warn(ctx, client.KindConfidential, "no host of %s shows its processor now, so form cannot check that any meets these conditions", i.Name)
	}
	return ctx.Err()
}

// isReplicaRefused reports whether the grant refuses the processor of a replica that waits for its key.
func isReplicaRefused(ctx context.Context, c *client.Client, i api.Instance) bool {
	g := c.KnownGrant(i.ID)
	if g == nil {
		return false
	}
	var waiting []stmt.Key
	for _, r := range i.Replicas {
		if r.Code == codes.AwaitsKey {
			waiting = append(waiting, r.Node)
		}
	}
	for _, report := range AskForRequests(ctx, c, i.ID, appinfo.SortedKeys(waiting), client.SurveyTimeout) {
		if _, refusal := grant.JudgeProcessor(g, report.Endorsement); refusal != nil {
			return true
		}
	}
	return false
}

func conditionsHint(name string) advice.Text {
	return advice.Textf("{form inspect %s} shows its conditions; to change them: {form update %[1]s}, with --on, --min-firmware or --chip", name)
}

// WithRevocationLists is [grant.Refresh] with this machine's cache of the vendor's lists.
func WithRevocationLists(c *client.Client, g *appspec.Grant, offered [][]byte) (_ *appspec.Grant, isCurrent bool, _ error) {
	vendor := hardware.Cache{Dir: filepath.Join(c.Memory().Dir, "amd")}
	if c.Memory().Dir == "" {
		dir, err := os.MkdirTemp("", "form-amd-")
		if err != nil {
			return nil, false, err
		}
		defer os.RemoveAll(dir)
		vendor.Dir = dir
	}
	return grant.Refresh(g, time.Now(), offered, vendor)
}
