package crdt

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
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

// ageing records how long each node has been dead. Only this node's own running time counts.
type ageing struct {
	dead map[stmt.Key]time.Duration
}

// AgedNode is the stored form of a dead or a forgotten node.
type AgedNode struct {
	_       struct{} `cbor:",toarray"`
	Node    stmt.Key
	Seconds uint64 // time dead; 0 once the node is forgotten
	ID      []byte // of the node record; empty if there was none
	Epoch   uint64
	Seq     uint64
	Claims  []agedClaim
}

type agedClaim struct {
	_     struct{} `cbor:",toarray"`
	Doc   DocID
	Owner stmt.Key
	Slot  int
	ID    stmt.ID
	Epoch uint64
	Seq   uint64
}

// Age adds elapsed to the time for which each node in dead has been dead, by this node's probes. It
// resets the time of all other nodes. The times survive a restart.
//
// Age forgets a node that has been dead for AgeAfter: see [state.State.Forget]. The node is
// remembered when it publishes a statement or a session with it begins. In a swarm of more than 32
// nodes, no node ages while most are dead, because this node is then probably cut off.
func (r *Replica) Age(dead []stmt.Key, elapsed time.Duration) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := len(r.ageing.dead) + len(r.state.forgotten)
	now := map[stmt.Key]time.Duration{}
	for _, k := range dead {
		if k != r.key && r.state.forgotten[k] == nil {
			now[k] = r.ageing.dead[k]
		}
	}
	if n := r.state.nodes.len(); n <= smallSwarm || 2*len(now) <= n {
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
	r.ageing.dead = now
	if before+len(now)+len(r.state.forgotten) == 0 {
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
	return slices.SortedFunc(maps.Keys(r.state.forgotten), stmt.Key.Compare)
}

// saveAgeing writes the ageing file. The caller holds mu.
func (r *Replica) saveAgeing() error {
	var list []AgedNode
	for k, d := range r.ageing.dead { // any order: sorted below
		list = append(list, AgedNode{Node: k, Seconds: uint64(d / time.Second)})
	}
	for k, h := range r.state.forgotten { // any order: sorted below
		n := AgedNode{Node: k, Epoch: h.node.epoch, Seq: h.node.seq}
		if h.node.id != (stmt.ID{}) {
			n.ID = h.node.id[:]
		}
		for ck, c := range h.claims { // any order: the order in the file does not matter
			n.Claims = append(n.Claims, agedClaim{Doc: ck.doc, Owner: ck.owner, Slot: ck.slot, ID: c.id, Epoch: c.epoch, Seq: c.seq})
		}
		list = append(list, n)
	}
	slices.SortFunc(list, func(a, b AgedNode) int { return a.Node.Compare(b.Node) })
	b, err := stmt.Marshal(list)
	if err != nil {
		return err
	}
	if len(b) > maxAgeing {
		return fmt.Errorf("%d bytes of %s", len(b), ageingName)
	}
	return writeAtomic(r.fsys, ageingName, func(w io.Writer) error {
		_, err := w.Write(append(binary.LittleEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...))
		return err
	})
}

// loadAgeing reads the ageing file; call it after the log is loaded. It ignores a damaged file: the
// times restart from zero, and peers send the statements of forgotten nodes again.
func (r *Replica) loadAgeing() error {
	b, err := readSmall(r.fsys, ageingName, maxAgeing+5)
	if err != nil {
		return fmt.Errorf("read %s: %w", ageingName, err)
	}
	r.ageing.dead = map[stmt.Key]time.Duration{}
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
			r.ageing.dead[n.Node] = time.Duration(n.Seconds) * time.Second
			continue
		}
		h := &forgottenNode{claims: map[claimKey]rec{}}
		if len(n.ID) > 0 {
			h.node = rec{id: stmt.ID(n.ID), author: n.Node, epoch: n.Epoch, seq: n.Seq}
		}
		for _, c := range n.Claims {
			h.claims[claimKey{n.Node, c.Doc, c.Owner, c.Slot}] = rec{id: c.ID, author: n.Node, epoch: c.Epoch, seq: c.Seq}
		}
		r.state.restoreForgotten(n.Node, h)
	}
	return nil
}

func decodeAgeing(b []byte) ([]AgedNode, error) {
	if len(b) < 4 || len(b) > maxAgeing+4 || crc32.Checksum(b[4:], castagnoli) != binary.LittleEndian.Uint32(b) {
		return nil, fmt.Errorf("%s is damaged", ageingName)
	}
	var list []AgedNode
	if err := stmt.Unmarshal(b[4:], &list); err != nil {
		return nil, fmt.Errorf("%s: %w", ageingName, err)
	}
	for _, n := range list {
		if (len(n.ID) != 0 && len(n.ID) != len(stmt.ID{})) || n.Seconds > uint64(AgeAfter/time.Second) {
			return nil, fmt.Errorf("%s: node %s", ageingName, n.Node)
		}
		for _, c := range n.Claims {
			if c.Slot < 0 || c.Slot >= MaxReplicas {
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
