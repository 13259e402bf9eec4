package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// VouchRequest says what a node is. Zero values and nil mean what the node says of itself now.
type VouchRequest struct {
	Node           string // see client.MatchNode
	CPUs           int
	Memory         uint64
	Region, Domain *string
	Undo           bool
}

// Vouch signs that instances which name the caller's key may run on a node, or with Undo no longer.
// Before an Undo, a front end calls PlanWithdrawal.
func Vouch(ctx context.Context, c *client.Client, r VouchRequest) (api.Vouch, error) {
	key, err := c.Key()
	if err != nil {
		return api.Vouch{}, err
	}
	me := stmt.KeyOf(key)
	v, err := draftVouch(ctx, c, me, r)
	if err != nil {
		return api.Vouch{}, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return api.Vouch{}, err
	}
	raw, err := crdt.SignVouch(key, network, v)
	if errors.Is(err, stmt.ErrInvalid) {
		return api.Vouch{}, usererr.Errorf(api.ExitUsage, "%w", err)
	} else if err == nil {
		_, err = c.API().Submit(ctx, [][]byte{raw})
	}
	return api.VouchOf(me, v), err
}

// draftVouch checks a request, and returns the vouch that the key me would sign.
func draftVouch(ctx context.Context, c *client.Client, me stmt.Key, r VouchRequest) (appspec.Vouch, error) {
	if cmp.Or(c.Config().ActsFor, me) != me {
		return appspec.Vouch{}, usererr.Errorf(api.ExitNotAllowed, "a limited key cannot vouch").Hint(client.UseOwnersKey)
	}
	had, err := hosting.VouchesBy(ctx, c, me)
	if err != nil {
		return appspec.Vouch{}, err
	}
	n, err := c.FindNode(ctx, r.Node)
	if gone, notKey := stmt.ParseKey(r.Node); err != nil && r.Undo && notKey == nil {
		n.Key, err = gone, nil
	} else if r.Undo && client.ExitCode(err) == api.ExitNotFound {
		n, err = matchVouchedNode(had, r.Node)
	}
	if err != nil {
		return appspec.Vouch{}, err
	}
	old, exists := had.For(n.Key)
	v := appspec.Vouch{
		Node: n.Key, CPUs: cmp.Or(r.CPUs, n.CPUs), Memory: cmp.Or(r.Memory, n.Memory), Seq: old.Seq + 1,
		Region: *cmp.Or(r.Region, &n.Region), Domain: *cmp.Or(r.Domain, new(n.Labels[place.DomainLabel])),
	}
	switch {
	case r.Undo && (!exists || old.Withdrawn):
		return appspec.Vouch{}, usererr.Errorf(api.ExitNotFound, "you do not vouch for %s", c.NodeName(ctx, n.Key)).Hint("to list your vouches: {form node vouch}")
	case r.Undo:
		v = appspec.Vouch{Node: n.Key, Withdrawn: true, Seq: v.Seq}
		if v.Had, err = findStranded(ctx, c, me, n.Key); err != nil {
			return appspec.Vouch{}, err
		}
	case !exists && len(had.List) >= crdt.MaxVouches:
		return appspec.Vouch{}, usererr.Errorf(api.ExitFailed, "this key has vouched for %d nodes, which is the limit", crdt.MaxVouches).
			Hint("vouch with a second key, and name both with --on")
	}
	return v, nil
}

// WithdrawalPlan names the instances that lose a node with the caller's vouch.
type WithdrawalPlan struct {
	Node      stmt.Key
	Waits     []string // a replica stops, and no other node has its data
	Leaves    []string // a replica stops, and another host may take it over
	LosesCopy []string
}

// IsHarmless reports whether no instance uses the node because of the vouch.
func (p WithdrawalPlan) IsHarmless() bool { return len(p.Waits)+len(p.Leaves)+len(p.LosesCopy) == 0 }

// PlanWithdrawal warns of what Vouch with Undo would cause, and refuses what Vouch would refuse. It changes nothing.
func PlanWithdrawal(ctx context.Context, c *client.Client, node string) (p WithdrawalPlan, err error) {
	key, err := c.Key()
	if err != nil {
		return p, err
	}
	me := stmt.KeyOf(key)
	v, err := draftVouch(ctx, c, me, VouchRequest{Node: node, Undo: true})
	if err != nil {
		return p, err
	}
	all, err := c.API().Instances(ctx, nil)
	if err != nil {
		return p, err
	}
	p.Node = v.Node
	for _, i := range all {
		if depends, err := dependsOnVouch(ctx, c, i, me, p.Node); err != nil {
			return p, err
		} else if depends {
			p.addInstance(i, me)
		}
	}
	p.report(ctx, c.NodeName(ctx, p.Node))
	return p, nil
}

// dependsOnVouch reports whether an instance uses a node, and may do so only because of one key's vouch.
func dependsOnVouch(ctx context.Context, c *client.Client, i api.Instance, by, node stmt.Key) (bool, error) {
	named := i.Spec.Operators
	if !slices.Contains(named, by) || slices.Contains(named, node) || slices.Contains(i.Spec.Leaving, node) || !slices.Contains(appinfo.PresentHosts(i), node) {
		return false, nil
	}
	for _, other := range appinfo.WithoutKeys(named, []stmt.Key{by}) {
		vouches, err := hosting.VouchesBy(ctx, c, other)
		if v, has := vouches.For(node); err != nil || has && !v.Withdrawn {
			return false, err
		}
	}
	return true, nil
}

func (p *WithdrawalPlan) addInstance(i api.Instance, caller stmt.Key) {
	name := i.Name
	if i.Owner != caller {
		name += " (owner " + i.Owner.Short() + ")"
	}
	at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Node == p.Node })
	if at < 0 {
		p.LosesCopy = append(p.LosesCopy, name)
		return
	}
	copies, _ := i.ProtectionOf(i.Replicas[at].Slot)
	hasStandby := slices.ContainsFunc(copies.Copies, func(c api.Copy) bool { return c.Node != p.Node })
	if (i.HasCopies() || appinfo.HasVolumes(i) || world.IsSandbox(i.Spec.Labels, i.Spec.Env)) && !hasStandby {
		p.Waits = append(p.Waits, name)
	} else {
		p.Leaves = append(p.Leaves, name)
	}
}

func (p WithdrawalPlan) report(ctx context.Context, node string) {
	if len(p.Waits) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s will stop its replicas of %s; no other node has their data, so they stay down until you vouch again",
			node, strings.Join(p.Waits, ", "))
	}
	if len(p.Leaves) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s will stop its replicas of %s; they stay down unless another host can take them over",
			node, strings.Join(p.Leaves, ", "))
	}
	if len(p.LosesCopy) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s will no longer keep copies of %s", node, strings.Join(p.LosesCopy, ", "))
	}
	if p.IsHarmless() {
		progress.Note(ctx, client.KindHosts, "no replica or copy on %s depends on your vouch", node)
	}
}

// matchVouchedNode finds a node that has left the swarm by the end of its peer ID.
func matchVouchedNode(vouches appspec.Vouches, word string) (api.Node, error) {
	var nodes []api.Node
	for _, v := range vouches.List {
		if !v.Withdrawn {
			nodes = append(nodes, api.Node{Key: v.Node, Live: "dead"})
		}
	}
	n, err := client.MatchNode(nodes, word)
	if client.ExitCode(err) == api.ExitNotFound {
		return n, usererr.Errorf(api.ExitNotFound, "no node %q in the swarm or among your vouches", word).Hint("to list your vouches: {form node vouch}")
	}
	return n, err
}

// findStranded returns the instances whose data a node has only because of a key's vouch.
func findStranded(ctx context.Context, c *client.Client, by, node stmt.Key) (had []appspec.DocID, err error) {
	all, err := c.API().Instances(ctx, nil)
	for _, i := range all {
		needsVouch := slices.Contains(i.Spec.Operators, by) && !slices.Contains(i.Spec.Operators, node)
		if !needsVouch || !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == node }) {
			continue
		}
		hasData := i.HasCopies() || world.KeepsData(i.Spec.Labels, i.Spec.Env) || slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData)
		if id, err := appspec.ParseDocID(i.ID); err == nil && hasData {
			had = append(had, id)
		}
	}
	if len(had) > crdt.MaxVouchInstances {
		return nil, usererr.Errorf(api.ExitFailed, "%d instances have data on that node because of your vouch; the limit for a withdrawal is %d",
			len(had), crdt.MaxVouchInstances).
			Hint("first let its operator move some away: {form node drain}")
	}
	return had, err
}
