package servers

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// stallLimit is how long a drain may show no progress. The nodes give a target up after the same time.
const stallLimit = 10 * time.Minute

// loss is data or an app that would be gone with a node.
type loss struct {
	text string
	hint advice.Text
}

// slotOf is one replica of an instance.
type slotOf struct {
	instance api.Instance
	slot     int
}

func (s slotOf) String() string { return fmt.Sprintf("%s/%d", s.instance.Name, s.slot) }

// load is what depends on a node.
type load struct {
	moving    []string // what a drain takes to other nodes, with its progress
	takeovers []slotOf // of a dead node; a standby has their data
	asking    []string // IDs of the owner's instances whose replicas wait for a key or for secrets
	losses    []loss
	warnings  []advice.Text
}

// weigher judges instances for the removal of one node.
type weigher struct {
	node      api.Node
	isDead    bool
	owner     stmt.Key
	nodes     []api.Node     // the others that are alive
	instances []api.Instance // of all owners
	load
}

// weigh finds the replicas, copies and packs that depend on a node.
func weigh(ctx context.Context, c *client.Client, node api.Node, isDead bool) (w weigher, err error) {
	w = weigher{node: node, isDead: isDead}
	if w.instances, err = c.API().Instances(ctx, nil); err != nil {
		return w, err
	}
	if w.owner, err = c.Owner(); err != nil {
		return w, err
	}
	if w.nodes, err = c.API().Nodes(ctx); err != nil {
		return w, err
	}
	w.nodes = slices.DeleteFunc(w.nodes, func(n api.Node) bool { return n.Key == node.Key || n.Live == "dead" })
	for _, i := range w.instances {
		w.addTakeover(i)
		if !w.involves(i) {
			continue
		}
		explained, err := c.API().Explain(ctx, i.ID)
		if api.ExitCode(err) == api.ExitNotFound {
			continue // it has just been deleted
		} else if err != nil {
			return w, err
		}
		w.add(i, slices.DeleteFunc(slices.Clone(w.nodes), func(n api.Node) bool {
			return !slices.ContainsFunc(explained.Eligible, func(e api.ExplainNode) bool { return e.Node == n.Key })
		}))
	}
	return w, nil
}

func (w *weigher) involves(i api.Instance) bool {
	return hasPartIn(i, w.node.Key) || slices.Contains(i.Spec.Voters, w.node.Key) || w.hasOnlyPack(i)
}

// hasPartIn reports whether a node runs a replica of an instance, or keeps a copy.
func hasPartIn(i api.Instance, node stmt.Key) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == node }) ||
		slices.ContainsFunc(i.Protection, func(p api.Protection) bool {
			return p.Holder == node || slices.ContainsFunc(p.Copies, func(c api.Copy) bool { return c.Node == node })
		})
}

func (w *weigher) hasOnlyPack(i api.Instance) bool {
	holds := func(n api.Node) bool { return slices.Contains(n.Holds, i.Pack) }
	return holds(w.node) && !slices.ContainsFunc(w.nodes, holds)
}

func (w *weigher) lose(hint advice.Text, format string, args ...any) {
	w.losses = append(w.losses, loss{fmt.Sprintf(format, args...), hint})
}

func (w *weigher) warn(format string, args ...any) {
	w.warnings = append(w.warnings, advice.Textf(format, args...))
}

// adviseOnRoom returns the hint for an instance that no other node can run.
func (w *weigher) adviseOnRoom(i api.Instance, eligible []api.Node) advice.Text {
	switch {
	case len(eligible) == len(w.nodes):
		return advice.Textf("first add a server with room for it: {form node add USER@HOST}")
	case len(i.Spec.Operators) > 0:
		return advice.Textf("%s may run only on the hosts that --on has named; first name others: {form update %[1]s --on NODE,…}", i.Name)
	}
	return advice.Textf("to see why other nodes may not run it: {form explain %s}", i.Name)
}

// add judges one instance. eligible are the other live nodes that may run it.
func (w *weigher) add(i api.Instance, eligible []api.Node) {
	if i.Owner == w.owner && (i.HasCode(codes.AwaitsKey) || i.HasCode(codes.AwaitsSecrets)) {
		w.asking = append(w.asking, i.ID)
	}
	losses := len(w.losses)
	for _, p := range i.Protection {
		w.addCopied(slotOf{i, p.Slot}, p, eligible)
	}
	for _, r := range i.Replicas {
		if p, _ := i.ProtectionOf(r.Slot); r.Node == w.node.Key && p.Holder.IsZero() {
			w.addUncopied(slotOf{i, r.Slot}, r, eligible)
		}
	}
	voters := slices.DeleteFunc(slices.Clone(w.nodes), func(n api.Node) bool { return !slices.Contains(i.Spec.Voters, n.Key) })
	switch {
	case len(w.losses) > losses || w.isDead:
	case slices.Contains(i.Spec.Voters, w.node.Key) && 2*len(voters) <= len(i.Spec.Voters):
		w.lose(advice.Textf("first give it other voters: {form update %s --voters NODE,…}", i.Name), "%s would stop, because too few of its voters would be left",
			i.Name)
	case i.Spec.Replicate == appspec.ReplicateStrict && len(eligible) < 2:
		w.lose(advice.Textf("or let it go on with one copy: {form update %s --replicate sync}", i.Name),
			"%s would confirm no write, because its mode is strict, and one node would be left", i.Name)
	case w.hasOnlyPack(i) && len(eligible) == 0:
		w.lose(w.adviseOnRoom(i, eligible), "no other node has the pack of %s, or may run it", i.Name)
	case w.hasOnlyPack(i):
		w.moving = append(w.moving, "the pack of "+i.Name)
	}
	hasStandby := slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return len(p.Copies) > 0 })
	if len(w.losses) == losses && hasStandby && hasPartIn(i, w.node.Key) && len(eligible) == 1 {
		w.warn("%s will have only one copy, so the loss of one more node can lose its data\nhint: %s", i.Name, w.adviseOnRoom(i, eligible))
	}
}

// addTakeover warns if two nodes are left, because neither of them has a majority without the other.
func (w *weigher) addTakeover(i api.Instance) {
	if len(w.nodes) == 2 && slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.Automatic }) {
		w.warn("with two nodes left, a standby takes %s over only when you run {form takeover}\n"+
			"hint: a third node makes that automatic again: {form node add USER@HOST}", i.Name)
	}
}

// canMove reports whether another node has room for a replica.
func (w *weigher) canMove(s slotOf, eligible []api.Node) bool {
	return slices.ContainsFunc(eligible, func(n api.Node) bool {
		at := slices.IndexFunc(s.instance.Replicas, func(r api.Replica) bool { return r.Node == n.Key })
		if at >= 0 {
			return s.instance.Replicas[at].Slot == s.slot // it is arriving there
		}
		p, _ := s.instance.ProtectionOf(s.slot)
		hasCopy := slices.ContainsFunc(p.Copies, func(c api.Copy) bool { return c.Node == n.Key })
		hasMemory := n.FreeMemory == nil || *n.FreeMemory >= s.instance.Spec.MemoryBytes-s.instance.Spec.BorrowedBytes
		hasDisk := hasCopy || n.FreeDisk == nil || *n.FreeDisk >= s.instance.Spec.DiskBytes
		return hasMemory && hasDisk
	})
}

func (w *weigher) addCopied(s slotOf, p api.Protection, eligible []api.Node) {
	var behind uint64
	isStandby, hasOtherCopy := false, false
	for _, c := range p.Copies {
		isStandby = isStandby || c.Node == w.node.Key
		hasOtherCopy = hasOtherCopy || c.Node != w.node.Key && c.State == crdt.CopyInStep
		behind += c.BehindBytes
	}
	isArriving := p.Successor == p.Holder // after a hand-over, the record names the holder before its claim arrives
	switch {
	case p.Holder != w.node.Key && isStandby && !w.isDead && p.HolderAbsent && !isArriving && !hasOtherCopy:
		w.lose(advice.Textf("start its node again, or run: {form takeover %s}", s), "this node has the last copy of %s, whose own node does not answer", s)
	case p.Holder != w.node.Key && isStandby && !w.isDead && (p.HolderAbsent || p.Waiting):
		w.moving = append(w.moving, s.String()+" ("+p.Text+")") // a takeover may need this node's vote
	case p.Holder != w.node.Key:
	case w.isDead && p.Successor.IsZero() && !hasOtherCopy:
		w.lose(advice.Textf("start the node again: {form node add USER@HOST}"), "no node that answers has a copy of %s", s)
	case w.isDead && s.instance.Owner == w.owner:
		w.takeovers = append(w.takeovers, s)
	case w.isDead:
		w.lose(advice.Textf("its owner can run: {form takeover %s}", s), "%s of another owner waits for this node", s)
	case !w.canMove(s, eligible) && hasOtherCopy:
		w.lose(w.adviseOnRoom(s.instance, eligible), "no other node has room to run %s", s)
	case !w.canMove(s, eligible):
		w.lose(w.adviseOnRoom(s.instance, eligible), "%s has its only copy here, and no other node can run it", s)
	case behind > 0:
		w.moving = append(w.moving, fmt.Sprintf("%s (%s to copy)", s, phrase.Bytes(behind)))
	default:
		w.moving = append(w.moving, s.String())
	}
}

func (w *weigher) addUncopied(s slotOf, r api.Replica, eligible []api.Node) {
	i := s.instance
	runsElsewhere := slices.ContainsFunc(i.Replicas, func(o api.Replica) bool { return o.Node != w.node.Key && o.Ready })
	copies := advice.Textf("first give it copies: {form update %s --replicate sync}", i.Name)
	switch {
	case i.Spec.Labels[nodelabel.Volumes] != "" && w.isDead:
		w.lose(advice.Textf("start the node again: {form node add USER@HOST}"), "the volumes of %s exist only on this node", s)
	case i.Spec.Labels[nodelabel.Volumes] != "" && !i.HasCopies():
		w.lose(copies, "the volumes of %s exist only on this node", s)
	case appinfo.HasWrittenData(r) && w.isDead:
		w.lose(advice.Textf("start the node again: {form node add USER@HOST}"), "the data of %s exists only on this node", s)
	case appinfo.HasWrittenData(r) && !i.HasCopies():
		w.lose(copies, "the data of %s exists only on this node", s)
	case world.IsSandbox(i.Spec.Labels, i.Spec.Env) && (w.isDead || !i.HasCopies()):
		w.lose(advice.Textf("wait for its end, or delete it: {form rm %s}", i.Name), "the files of the sandbox %s exist only on this node", i.Name)
	case w.isDead:
	case w.canMove(s, eligible):
		if !isIdle(r) {
			w.moving = append(w.moving, s.String())
		}
		w.warn("%s has no data and no copies, so it starts afresh from its pack on another node\nhint: to take its disk along, %s", s, copies)
	case runsElsewhere:
		w.warn("no other node can run %s, so %s goes on with fewer replicas", s, i.Name)
	default:
		w.lose(w.adviseOnRoom(s.instance, eligible), "no other node can run %s", s)
	}
}

// refuseLosses returns the error for a removal that the user must accept. outcome ends its first line.
func refuseLosses(name string, losses []loss, outcome string) error {
	e := usererr.Errorf(api.ExitFailed, "removing %s would lose apps or data; %s", name, outcome)
	for _, l := range losses {
		if e.Text += "\n  " + l.text; !slices.ContainsFunc(e.Hints, l.hint.Equal) {
			e.Hints = append(e.Hints, l.hint)
		}
	}
	return e.Hint("to remove the node all the same, add --accept-loss; its disks stay on its server")
}

// drain moves replicas, data and packs to other nodes. If that fails, the node goes on as before.
func (p *RemovePlan) drain(ctx context.Context) error {
	if err := p.server.setDraining(ctx, true); err != nil {
		return err
	}
	task := progress.Start(ctx, KindServer, "moving replicas")
	defer task.Done()
	if err := admin.AwaitDrainNews(ctx, p.swarm, p.node.Key, admin.NewsLimit); err != nil {
		return err
	}
	var left weigher
	shown, since := "", time.Now()
	err := p.swarm.Watch(ctx, "", func(w *client.Waiting) (_ bool, err error) {
		if left, err = weigh(ctx, p.swarm, p.node, false); err != nil {
			return false, err
		}
		for _, id := range left.asking {
			if err := answerReplicas(ctx, p.swarm, id); err != nil {
				return false, err
			}
		}
		if line := "moving " + strings.Join(left.moving, ", "); line != shown && len(left.moving) > 0 {
			shown, since = line, time.Now()
			task.State(line)
		}
		w.Passed(time.Now(), 2*time.Second) // no event tells of the bytes that are left to copy
		return len(left.moving) == 0 || w.Passed(since, stallLimit), nil
	})
	switch task.Done(); {
	case err != nil:
		return err // the drain continues, and the next run waits for it
	case len(left.moving) > 0:
		err = usererr.Errorf(api.ExitTimeout, "%s has made no progress for %s, so %s stays in the network", shown, stallLimit, p.Name).
			Hint("to see why: {form ls --all}, {form explain}")
	case len(left.losses) > 0 && !p.request.AcceptLoss:
		err = refuseLosses(p.Name, left.losses, "it stays in the network")
	default:
		return nil
	}
	if !p.node.Draining {
		if undoErr := p.server.setDraining(ctx, false); undoErr != nil {
			progress.Warn(ctx, KindServer, "the node is still draining: %v", undoErr)
		}
	}
	return err
}

// answerReplicas gives an instance's new nodes the secrets and the key that no other node has passed on.
func answerReplicas(ctx context.Context, c *client.Client, id string) error {
	i, _, err := c.Find(ctx, client.Ref{Text: id, Name: id, Slot: -1})
	if err != nil {
		return err
	}
	_, err = await.Until(ctx, c, i.ID, func(_ *client.Waiting, i api.Instance) (bool, error) { // a wait answers requests for the key
		return true, await.ResyncSecrets(ctx, c, i)
	})
	return err
}
