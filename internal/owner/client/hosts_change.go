package client

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// A change of hosts has two steps, so that no data stays behind. The first names the new hosts, and lists
// the former ones as leaving. The second, FinishLeaving, empties that list when they have handed over.
// Upgraded nodes end their rights without it, on the claims of the new hosts; see crdt.View.MayRun.

// planHostChange checks the hosts of s, the spec that follows before, and returns its Leaving.
func (c *Client) planHostChange(ctx context.Context, before, s crdt.Spec, now api.Instance, leaveNow bool) (leaving []stmt.Key, err error) {
	if len(s.Operators) == 0 {
		return nil, nil
	}
	l, err := c.listHosts(ctx, s)
	if err == nil {
		err = c.checkHosts(ctx, l)
	}
	if err != nil {
		return nil, err
	}
	if err := c.checkStranded(ctx, before, l, now, leaveNow); err != nil {
		return nil, err
	}
	wasHost := func(stmt.Key) bool { return true }
	if before.IsConfidential() { // a leaving node gets the key, and now is unsigned
		if wasHost, err = c.verifyHosts(ctx, before); err != nil {
			return nil, err
		}
	}
	withCopies := s.HasCopies()
	for _, k := range presentHosts(now) {
		n, known := l.find(k)
		name := c.NodeName(ctx, k)
		runs := slices.ContainsFunc(now.Replicas, func(r api.Replica) bool { return r.Node == k })
		isOlder := known && n.Labels[plan.HostsLabel] != plan.HostsNamed
		hasData := runs && (hasVolumes(s) || withCopies)
		switch {
		case leaveNow && !l.allows(n):
			if hasData {
				progress.Warn(ctx, KindHosts, "%s leaves its data on %s; a replica without a copy on a remaining host starts empty\nhint: to bring a backup back: form restore FILE", s.Name, name)
			}
		case hasData && isOlder:
			return nil, usererr.Errorf(api.ExitFailed, "the data of %s is on %s, whose formd is too old for named hosts; nothing was changed", s.Name, name).
				Hint("upgrade formd on that node, or: form backup %s, then form restore FILE --name NEW --on NODE", s.Name)
		case l.allows(n):
		case hasData && !withCopies:
			return nil, usererr.Errorf(api.ExitFailed, "the volumes of %s exist only on %s, which would no longer be a host; nothing was changed", s.Name, name).
				Hint("to let them move, add --replicate sync")
		case wasHost(k):
			if runs && !withCopies && s.Replicas == 1 {
				progress.Warn(ctx, KindCopies, "%s has no copies, so it starts with an empty disk; %s sets the present one aside\nhint: to take the disk along, add --replicate sync", s.Name, name)
			}
			leaving = append(leaving, k)
		}
	}
	return leaving[:min(len(leaving), crdt.MaxHosts)], c.warnDisksLeftBehind(ctx, now, l)
}

// checkStranded refuses new hosts that would start a replica empty, because its data is on nodes that
// cannot hand over.
func (c *Client) checkStranded(ctx context.Context, before crdt.Spec, l hostList, now api.Instance, leaveNow bool) error {
	var hosts []string
	for _, k := range l.spec.Operators {
		hosts = append(hosts, k.String())
	}
	for _, k := range now.StrandedOn {
		n, isMember := l.find(k)
		keepsHosts := slices.Equal(before.Operators, l.spec.Operators) && !slices.Contains(before.Leaving, k)
		name := c.NodeName(ctx, k)
		startEmpty := fmt.Sprintf("to start empty, for example to restore a backup: form manage update %s --on %s --leave-now", now.Name, strings.Join(hosts, ","))
		switch {
		case keepsHosts, l.allows(n), !isMember && !l.spec.HasCopies():
		case leaveNow:
			progress.Warn(ctx, KindHosts, "%s gives up its data on %s\nhint: to bring a backup back: form restore FILE", now.Name, name)
		case isMember:
			return usererr.Errorf(api.ExitFailed, "the data of %s is on %s, which has lost its vouch and cannot hand over; nothing was changed", now.Name, name).
				Hint("to keep the data, first run: form manage update %s --on %s", now.Name, k).Hint("%s", startEmpty)
		default:
			return usererr.Errorf(api.ExitFailed, "the data of %s was on %s, which was removed from the network; nothing was changed", now.Name, name).
				Hint("%s", startEmpty)
		}
	}
	return nil
}

// presentHosts returns the nodes that have a replica of an instance, or a copy of its data.
func presentHosts(i api.Instance) (nodes []stmt.Key) {
	for _, r := range i.Replicas {
		nodes = append(nodes, r.Node)
	}
	for _, p := range i.Protection {
		nodes = append(nodes, p.Holder)
		for _, copy := range p.Copies {
			nodes = append(nodes, copy.Node)
		}
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.DeleteFunc(slices.Compact(nodes), stmt.Key.IsZero)
}

// FinishLeaving waits until an instance no longer needs the nodes that it is leaving, and then takes
// their rights away. It does nothing for an instance that leaves no node.
func (c *Client) FinishLeaving(ctx context.Context, of api.Instance) error {
	_, signed, err := c.loadSpec(ctx, of)
	if err != nil || len(signed.Leaving) == 0 {
		return err
	}
	names := c.nodeNames(ctx, signed.Leaving)
	report := c.NewReporter(ctx, "leaving "+names)
	defer report.Done()
	i, err := c.Wait(ctx, signed.ID, func(_ *Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if _, err := c.ResyncSecrets(ctx, i); err != nil {
			return false, err
		}
		return i.Generation >= signed.Generation && (i.HandedOver || len(i.Spec.Leaving) == 0), nil
	})
	if err != nil {
		return usererr.Errorf(ExitCode(err), "%s has its new hosts, but still needs %s: %w", signed.Name, names, err).
			Hint("to see why: form manage explain %s", signed.Name).
			Hint("run the command again to go on; to give up the data there: form manage update %s --on … --leave-now", signed.Name)
	}
	report.Done()
	err = c.Change(ctx, i, func(s *crdt.Spec) {
		if slices.Equal(s.Operators, signed.Operators) { // otherwise a later command has its own wait
			s.Leaving = nil
		}
	})
	if err != nil {
		return fmt.Errorf("end the rights of %s: %w", names, err)
	}
	progress.Note(ctx, KindHosts, "%s has left %s", signed.Name, names)
	return c.dropFormerRecipients(ctx, signed.ID, names)
}

// dropFormerRecipients encrypts an instance's secrets for its present hosts only.
func (c *Client) dropFormerRecipients(ctx context.Context, id, former string) error {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return err
	}
	p, err := c.newSecretWriter(ctx, i)
	if err != nil || len(p.author.Secrets(id)) == 0 {
		return err
	}
	if g := p.grant(); g == nil || g.Simulated {
		progress.Note(ctx, KindHosts, "%s may have kept the secrets and the data of %s; if you distrust it, change them: form secret set %[2]s KEY", former, i.Name)
	}
	_, err = p.reencrypt(ctx, "")
	return err
}

func (c *Client) nodeNames(ctx context.Context, keys []stmt.Key) string {
	var names []string
	for _, k := range keys {
		names = append(names, c.NodeName(ctx, k))
	}
	return strings.Join(names, ", ")
}
