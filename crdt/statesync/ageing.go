package statesync

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// AgeAfter is how long a node must fail this node's probes, without interruption, before this node
// forgets it.
const AgeAfter = 7 * 24 * time.Hour

const (
	ageingName = "ageing" // the file with the dead and the forgotten nodes
	maxAgeing  = 16 << 20
	// In a swarm of up to smallSwarm nodes, dead nodes age even if most nodes are dead. That is
	// safe, because a node that returns runs a session with each of the others.
	smallSwarm = 32
)

// Age adds elapsed to the time for which each node in dead has been dead, by this node's probes. It
// resets the time of all other nodes. The times survive a restart.
//
// Age forgets a node that has been dead for AgeAfter: see [crdt.State.Forget]. The node is
// remembered when it publishes a statement or a session with it begins. In a swarm of more than 32
// nodes, no node ages while most are dead, because this node is then probably cut off.
func (r *Replica) Age(dead []stmt.Key, elapsed time.Duration) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := len(r.deadFor) + r.state.NumForgotten()
	now := map[stmt.Key]time.Duration{}
	for _, k := range dead {
		if k != r.key && !r.state.IsForgotten(k) {
			now[k] = r.deadFor[k]
		}
	}
	if n := r.state.NumNodes(); n <= smallSwarm || 2*len(now) <= n {
		for _, k := range slices.SortedFunc(maps.Keys(now), stmt.Key.Compare) {
			if now[k] += elapsed; now[k] < AgeAfter {
				continue
			}
			delete(now, k)
			if r.state.Forget(k) {
				r.cfg.Logger.Info("forgot a node that has been dead for a long time; run form node forget to remove it from the network", "peer", k, "dead", AgeAfter)
				r.notifyWatchers()
			}
		}
	}
	r.deadFor = now
	if before+len(now)+r.state.NumForgotten() == 0 {
		return nil
	}
	if err := r.saveAgeing(); err != nil {
		return fmt.Errorf("age: %w", err)
	}
	return nil
}

// Forgotten returns the member nodes that this node has forgotten, sorted.
func (r *Replica) Forgotten() []stmt.Key {
	r.mu.Lock()
	defer r.mu.Unlock()
	return lists.Map(r.state.ForgottenNodes(), func(n crdt.AgedNode) stmt.Key { return n.Node })
}

// saveAgeing writes the ageing file. The caller holds mu.
func (r *Replica) saveAgeing() error {
	list := r.state.ForgottenNodes()
	for k, d := range r.deadFor { // any order: sorted below
		list = append(list, crdt.AgedNode{Node: k, Seconds: uint64(d / time.Second)})
	}
	slices.SortFunc(list, func(a, b crdt.AgedNode) int { return a.Node.Compare(b.Node) })
	b, err := encodeChecked(list)
	if err != nil {
		return err
	}
	if len(b) > maxAgeing+4 {
		return fmt.Errorf("%d bytes of %s", len(b), ageingName)
	}
	return replaceFile(r.fsys, ageingName, b)
}

// loadAgeing reads the ageing file; call it after the log is loaded. It ignores a damaged file: the
// times restart from zero, and peers send the statements of forgotten nodes again.
func (r *Replica) loadAgeing() error {
	b, err := readSmall(r.fsys, ageingName, maxAgeing+5)
	if err != nil {
		return fmt.Errorf("read %s: %w", ageingName, err)
	}
	r.deadFor = map[stmt.Key]time.Duration{}
	if len(b) == 0 {
		return nil
	}
	list, err := decodeAgeing(b)
	if err != nil {
		r.cfg.Logger.Warn("cannot read how long nodes have been dead; counting from zero", "err", err)
		return nil
	}
	for _, n := range list {
		if len(n.ID) == 0 && len(n.Claims) == 0 {
			r.deadFor[n.Node] = time.Duration(n.Seconds) * time.Second
			continue
		}
		r.state.RestoreForgotten(n)
	}
	return nil
}

func decodeAgeing(b []byte) ([]crdt.AgedNode, error) {
	if len(b) > maxAgeing+4 {
		return nil, fmt.Errorf("%s is damaged", ageingName)
	}
	var list []crdt.AgedNode
	if err := unmarshalChecked(ageingName, b, &list); err != nil {
		return nil, err
	}
	for _, n := range list {
		if (len(n.ID) != 0 && len(n.ID) != len(stmt.ID{})) || n.Seconds > uint64(AgeAfter/time.Second) {
			return nil, fmt.Errorf("%s: node %s", ageingName, n.Node)
		}
		for _, c := range n.Claims {
			if c.Slot < 0 || c.Slot >= appspec.MaxReplicas {
				return nil, fmt.Errorf("%s: slot %d", ageingName, c.Slot)
			}
		}
	}
	return list, nil
}

// rememberNode stops ignoring a forgotten node that has turned out to be alive. The caller holds
// mu.
func (r *Replica) rememberNode(node stmt.Key) {
	if r.state.Remember(node) {
		r.cfg.Logger.Info("a forgotten node is back", "peer", node)
		if err := r.saveAgeing(); err != nil {
			r.cfg.Logger.Warn("cannot save that a node is back; it may be forgotten again at the next start", "peer", node, "err", err)
		}
	}
}
