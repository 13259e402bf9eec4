package world

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Digest is a digest of everything in a World that one node's plan depends on, except the times in
// Dead and the voters in Seen. If the digest and the rest of the plan.Input are unchanged, plan.Plan and
// Interest return the same, so the caller may skip them. A different digest proves nothing. It is
// the first half of a SHA-256, so no author of a statement can cause a collision.
//
// Only the simulator uses it; formd plans at every change. Simulated nodes reach equal states by different paths,
// so a list of changes would not do, and planning on a timer would hide races. Leaving a field out of the digest
// needs a proof, while including too much costs only a plan.
type Digest [16]byte

// sharedDigests are the digests of an index that are equal for all nodes.
type sharedDigests struct {
	nodes Digest              // the nodes, as far as they affect ranking
	world Digest              // nodes, members, dead and full nodes, and the instances that concern all
	owner map[stmt.Key]Digest // all instances of each owner that has a quota
}

// DigestFor returns the digest of w for the node self. vms and instances are the sorted IDs of that node's VMs and of
// the instances that it remembers. known is false without an Index or World.Stamped. It is also false
// while a node is draining, because that node's replicas wait for each other across instances. And it
// is false for a node that copies concern, because standbys depend on the free disk of all nodes,
// and while any node has limits.
func (w *World) DigestFor(self stmt.Key, vms []string, ownerOf func(vm string) stmt.Key, instances []string) (s Digest, known bool) {
	b := w.index
	if b == nil || !w.Stamped || b.anyDraining || b.anyCopies || b.anyLimits {
		return s, false
	}
	hasParts := func(i int) bool { return len(b.entries[i].parts) > 0 }
	if slices.ContainsFunc(b.relevant[self], hasParts) || slices.ContainsFunc(b.watched[self], hasParts) {
		return s, false
	}
	t := digestBuffer(b.digests.world[:])
	for _, i := range b.relevant[self] {
		b.addInstanceDigest(&t, w, i)
	}
	t.endList()
	for _, i := range b.watched[self] {
		t.addBytes(b.entries[i].digest[:])
	}
	t.endList()
	for _, id := range b.strays[self] {
		for _, c := range w.Claims[id] {
			if c.Node == self {
				stray := digestOf(c)
				t.addBytes(stray[:])
			}
		}
	}
	t.endList()
	for _, id := range vms {
		instance, _, _ := strings.Cut(id, "-")
		_, lives := b.position[instance]
		t.addString(id)
		t.addFlags(lives, w.VMDeleted(id, ownerOf(id)))
	}
	t.endList()
	for _, id := range instances {
		_, lives := b.position[id]
		t.addString(id)
		t.addFlags(lives)
	}
	return t.sum(), true
}

func (b *Index) addInstanceDigest(t *digestBuffer, w *World, i int) {
	t.addBytes(b.entries[i].digest[:])
	if all, bounded := b.digests.owner[w.Instances[i].Owner]; bounded {
		t.addBytes(all[:])
	}
}

// computeDigests fills in b.digests, once the rest of b is complete. If sameNodes is true, it
// reuses the digest of the nodes from before.
func (b *Index) computeDigests(w, before World, sameNodes bool) {
	if sameNodes {
		b.digests.nodes = before.index.digests.nodes
	} else {
		b.digests.nodes = nodesDigest(w.Nodes)
	}
	b.digests.owner = b.ownerDigests(w)
	t := digestBuffer(b.digests.nodes[:])
	t.addBytes(w.Members[:])
	for _, k := range slices.SortedFunc(maps.Keys(w.Dead), stmt.Key.Compare) {
		t.addBytes(k[:])
	}
	t.endList()
	if len(b.full) > 0 {
		for _, need := range b.needs {
			t.addResources(need)
		}
		for _, k := range slices.SortedFunc(maps.Keys(b.full), stmt.Key.Compare) {
			t.addBytes(k[:])
			t.addString(b.full[k])
		}
	}
	t.endList()
	for _, i := range b.global {
		b.addInstanceDigest(&t, &w, i)
	}
	b.digests.world = t.sum()
}

// ownerDigests returns a digest of all instances of each owner that has a quota, since any of them
// may use up the quota.
func (b *Index) ownerDigests(w World) map[stmt.Key]Digest {
	if w.Quota == nil {
		return nil
	}
	tags, free := map[stmt.Key]*digestBuffer{}, map[stmt.Key]bool{}
	for i := range w.Instances {
		owner := w.Instances[i].Owner
		if free[owner] {
			continue
		}
		t := tags[owner]
		if t == nil {
			quota, bounded := w.Quota(owner)
			if !bounded {
				free[owner] = true
				continue
			}
			t = &digestBuffer{}
			t.addString(fmt.Sprint(quota))
			tags[owner] = t
		}
		t.addBytes(b.entries[i].digest[:])
	}
	out := make(map[stmt.Key]Digest, len(tags))
	for k, t := range tags { // any order: entries are independent
		out[k] = t.sum()
	}
	return out
}

// nodesDigest covers the fields that nodesRankAlike compares.
func nodesDigest(nodes []crdt.Node) Digest {
	h := sha256.New()
	t := make(digestBuffer, 0, 256)
	for i := range nodes {
		n := &nodes[i]
		t = t[:0]
		t.addBytes(n.Key[:])
		t.addBytes(n.Operator[:])
		t.addResources(n.Total)
		t.addString(n.Region)
		t.addString(n.GPU)
		t.addFlags(n.Draining, n.Full)
		for _, l := range sortedKeys(n.Labels) {
			t.addString(l)
			t.addString(n.Labels[l])
		}
		t.endList()
		h.Write(t)
	}
	return Digest(h.Sum(nil))
}

// digestOf covers the whole of each value. Values from a View were decoded from CBOR, so they can be encoded.
func digestOf(values ...any) Digest {
	var t digestBuffer
	for _, v := range values {
		b, err := stmt.Marshal(v)
		if err != nil {
			b = fmt.Appendf(nil, "%#v", v)
		}
		t.addString(string(b))
	}
	return t.sum()
}

// digestBuffer collects the input of a digest. Parts of variable size carry their length.
type digestBuffer []byte

func (t *digestBuffer) addBytes(fixed []byte) { *t = append(*t, fixed...) }

func (t *digestBuffer) endList() { *t = append(*t, 0xff) }

func (t *digestBuffer) addString(s string) {
	*t = binary.AppendUvarint(*t, uint64(len(s)))
	*t = append(*t, s...)
}

func (t *digestBuffer) addFlags(flags ...bool) {
	for _, f := range flags {
		if f {
			*t = append(*t, 1)
		} else {
			*t = append(*t, 0)
		}
	}
}

func (t *digestBuffer) addResources(r crdt.Resources) {
	*t = binary.AppendVarint(*t, int64(r.CPUs))
	*t = binary.AppendUvarint(*t, r.Memory)
	*t = binary.AppendUvarint(*t, r.Disk)
}

func (t *digestBuffer) sum() Digest {
	sum := sha256.Sum256(*t)
	return Digest(sum[:len(Digest{})])
}
