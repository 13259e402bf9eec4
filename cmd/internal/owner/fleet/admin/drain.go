package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Drain makes the node at the client's socket move its replicas elsewhere and accept no new ones,
// or with on false ends that. With wait, it returns when no replica runs there any more. It returns
// the number of replicas that still run there.
func Drain(ctx context.Context, c *client.Client, on, wait bool) (left int, err error) {
	if err := c.API().Drain(ctx, on); err != nil {
		return 0, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return 0, err
	}
	return FollowDrain(ctx, c, self.Node.Key, wait)
}

// NewsLimit is how long a change on one node may take to reach another.
const NewsLimit = time.Minute

// AwaitDrainNews returns when the client's node has heard that another node drains. Until then, the two may be
// cut off from each other, and the list of replicas may lack some that run there.
func AwaitDrainNews(ctx context.Context, c *client.Client, node stmt.Key, limit time.Duration) error {
	return c.WatchSwarm(ctx, func(w *client.Waiting) (bool, error) {
		nodes, err := c.API().Nodes(ctx)
		if err == nil && !isDraining(nodes, node) && w.Passed(w.Begun, limit) {
			err = usererr.Errorf(api.ExitTimeout, "the node that form talks to has not heard from %s for %s, so it cannot tell what runs there",
				c.NodeName(ctx, node), limit).
				Hint("the drain continues; to see which nodes answer: {form node ls}")
		}
		return isDraining(nodes, node), err
	})
}

func isDraining(nodes []api.Node, node stmt.Key) bool {
	return slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == node && n.Draining })
}

// FollowDrain is the rest of Drain, for any node whose drain has just begun or ended.
func FollowDrain(ctx context.Context, c *client.Client, node stmt.Key, wait bool) (left int, err error) {
	if wait {
		if err := waitDrained(ctx, c, node); err != nil {
			return 0, err
		}
	}
	list, err := replicasOn(ctx, c, node, false)
	return len(list), err
}

type remainingReplica struct {
	instance  string // name
	hasData   bool   // it has data without copies, so it cannot move
	copied    bool
	lacksRoom bool // on all its standbys
	replica   api.Replica
	hosts     []stmt.Key   // this node, and those with other slots of the instance
	named     appspec.Spec // has what decides about the instance's named hosts
}

// needsItsNode reports whether a replica runs, or has only stopped so that another node can take its data over.
func needsItsNode(i api.Instance, r api.Replica) bool {
	isMoving := r.Code == codes.Moving && i.Desired.Phase != string(appspec.PhaseStopped)
	return isMoving || r.Phase != string(crdt.ClaimStopped) && r.Phase != string(crdt.ClaimFailed)
}

// replicasOn lists the running replicas on a node. With idle, it includes stopped and failed ones,
// whose data is on the node too.
func replicasOn(ctx context.Context, c *client.Client, node stmt.Key, idle bool) ([]remainingReplica, error) {
	list, err := c.API().Instances(ctx, nil)
	if err != nil {
		return nil, err
	}
	var out []remainingReplica
	for _, i := range list {
		for _, r := range i.Replicas {
			var hosts []stmt.Key
			for _, o := range i.Replicas {
				if o.Slot != r.Slot || o.Node == node {
					hosts = append(hosts, o.Node)
				}
			}
			if r.Node == node && (needsItsNode(i, r) || idle) {
				named := appspec.Spec{ID: i.ID, Owner: i.Owner, Operators: i.Spec.Operators, Labels: i.Spec.Labels}
				p, _ := i.ProtectionOf(r.Slot)
				out = append(out, remainingReplica{i.Name, appinfo.KeepsData(i, r) && !i.HasCopies(), i.HasCopies(), p.LacksRoom, r, hosts, named})
			}
		}
	}
	return out, nil
}

func namesWithData(left []remainingReplica) (names []string) {
	for _, l := range left {
		if l.hasData {
			names = append(names, fmt.Sprintf("%s/%d", l.instance, l.replica.Slot))
		}
	}
	return names
}

// whyNotMoved explains which replicas cannot move, as the end of a sentence. It may return "".
func whyNotMoved(left []remainingReplica, nodes []api.Node, from stmt.Key) string {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return n.Key == from || n.Live != "alive" || n.Draining })
	if len(nodes) == 0 {
		return ", and no other node accepts replicas: all are draining or down"
	}
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool { return nodelabel.IsWitness(n.Labels) || nodelabel.Unwritable(n.Labels) })
	if len(nodes) == 0 {
		return ", and no other node accepts replicas: those that answer are witnesses, or cannot write to their disks"
	}
	var stuck []string
	why := ""
	for _, l := range left {
		if l.lacksRoom {
			why += fmt.Sprintf("; %s/%d waits for a node with room for it", l.instance, l.replica.Slot)
		}
		if !l.hasData && !slices.ContainsFunc(nodes, func(n api.Node) bool { return !slices.Contains(l.hosts, n.Key) }) {
			stuck = append(stuck, fmt.Sprintf("%s/%d", l.instance, l.replica.Slot))
		}
	}
	if len(stuck) > 0 {
		why += fmt.Sprintf("; %s cannot move, because every other node already runs that instance: scale it down, or add a node", strings.Join(stuck, ", "))
	}
	if names := namesWithData(left); len(names) > 0 {
		why += fmt.Sprintf("; %s cannot move, because data without copies stays on its node", strings.Join(names, ", "))
	}
	return why
}

// namesWithoutOtherHost lists the replicas whose owners name no other host that could take them.
func namesWithoutOtherHost(ctx context.Context, c *client.Client, left []remainingReplica) (names []string, err error) {
	for _, l := range left {
		if l.hasData || len(l.named.Operators) == 0 {
			continue
		}
		hosts, err := hosting.Load(ctx, c, l.named)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(hosts.Allowed(), func(n api.Node) bool { return !slices.Contains(l.hosts, n.Key) && !nodelabel.IsWitness(n.Labels) }) {
			names = append(names, fmt.Sprintf("%s/%d", l.instance, l.replica.Slot))
		}
	}
	return names, nil
}

func waitDrained(ctx context.Context, c *client.Client, node stmt.Key) error {
	task := progress.Start(ctx, client.KindWait, "draining")
	defer task.Done()
	var left []remainingReplica
	var confined []string
	printed, hasBegun := "", false
	err := c.Watch(ctx, "", func(*client.Waiting) (bool, error) {
		now, err := replicasOn(ctx, c, node, false)
		if err != nil {
			return false, err // left stays, so that a timeout can list it
		}
		left = now
		line := phrase.Count(len(left), "replica") + " left"
		nodes, err := c.API().Nodes(ctx)
		if err != nil {
			return false, err
		}
		drains := isDraining(nodes, node)
		if hasBegun && !drains {
			return false, usererr.Errorf(api.ExitFailed, "another command has ended the drain").Hint("to start it again: {form node drain %s}", c.NodeName(ctx, node))
		}
		if confined, err = namesWithoutOtherHost(ctx, c, left); err != nil {
			return false, err
		}
		hasBegun, line = drains, line+whyNotMoved(left, nodes, node)
		if line != printed && len(left) > 0 {
			printed = line
			task.State(line)
		}
		return len(confined)+len(namesWithData(left)) == len(left), nil
	})
	task.Done()
	if err == nil && len(confined) > 0 {
		return usererr.Errorf(api.ExitFailed, "%s cannot move, because no other host is named: %s",
			phrase.Count(len(confined), "replica"), strings.Join(confined, ", ")).
			Hint("the drain continues; an owner can name another host: {form update INSTANCE --on NODE}").
			Hint("on its host, to stop an app and tell its owner why: {form node refuse INSTANCE --reason TEXT}").
			Hint("on its host, to leave the network without them: {form node leave --force}; their data stays there")
	}
	if err == nil && len(left) > 0 {
		return usererr.Errorf(api.ExitFailed, "%s with data cannot move: %s", phrase.Count(len(left), "replica"), strings.Join(namesWithData(left), ", ")).
			Hint("they shut down with their host, and start again with it").
			Hint("to let one move, its owner can give it copies: {form update %s --replicate sync}", left[0].instance)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		text := "timed out: " + printed
		for _, l := range left {
			text += fmt.Sprintf("\n  %s/%d is %s: %s", l.instance, l.replica.Slot, l.replica.Phase, l.replica.Reason)
		}
		return usererr.Errorf(api.ExitTimeout, "%s", text).Hint("the drain continues without form").Hint("{form explain} shows why an instance's replica stays")
	}
	return err
}
