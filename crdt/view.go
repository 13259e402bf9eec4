package crdt

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// View is the merged state at one moment. It is immutable, safe for concurrent use and cheap to
// keep. Unless a method says otherwise, the slices and maps that it returns are shared: do not
// modify them. Every list has the same order on all nodes.
type View struct {
	network stmt.NetworkID
	root    stmt.Key
	version uint64

	insts        *shards[string, *instView]
	nodes        *shards[stmt.Key, *nodeView]
	deleted      *shards[stmt.Key, deletions] // deleted instances, by owner
	members      *memberView
	vouchers     *shards[stmt.Key, voucher]
	publications *shards[stmt.Key, []storedPublication]
	sealed       *shards[stmt.Key, []storedSealed]
	records      *shards[stmt.Key, []*recordPart]
	bases        []Base // by (Name, Publisher)
	devices      map[stmt.Key][]Device

	removedCopies []stmt.NodeCopies // by Node

	sorted sync.Once
	specs  []appspec.Spec // by ID; filled by sorted
	listed *nodeList
}

// nodeList has all node records, sorted by key. Views share it until a record changes.
type nodeList struct {
	from *shards[stmt.Key, *nodeView]
	once sync.Once
	list []Node // filled by once

	named sync.Once
	shown NodeNames // filled by named
}

func (l *nodeList) sortedNodes() []Node {
	l.once.Do(func() {
		for _, nv := range l.from.all() {
			if nv.node != nil {
				l.list = append(l.list, *nv.node)
			}
		}
		slices.SortFunc(l.list, func(a, b Node) int { return a.Key.Compare(b.Key) })
		l.from = nil
	})
	return l.list
}

// instView is a View's entry for one instance, or for the claims on an unknown one.
type instView struct {
	spec    *appspec.Spec // nil until the instance is listed and its root has arrived
	claims  []Claim       // by (Slot, Node); members only
	copies  []Claim       // see View.Copies; none without spec
	secrets []Secret      // by Name; none without spec

	formerSecrets []Secret // see View.FormerSecrets
}

// nodeView is a View's entry for one node.
type nodeView struct {
	published *Node       // the record as published
	node      *Node       // the record with Operator filled in; nil without a record
	claims    []*claimReg // in any order
}

// memberView is never modified once a View refers to it.
type memberView struct {
	open     bool
	anyOwner bool
	public   int                      // the number of stored statements that show that the network is public
	anyQuota stmt.Quota               // for owners that only anyOwner admits
	roles    map[stmt.Key][]stmt.Role // sorted; only keys that have a role
	revoked  map[stmt.Key]bool        // any revocation known
	operator map[stmt.Key]stmt.Key
	quota    map[stmt.Key]stmt.Quota // only owners that have a quota
	rank     map[stmt.Key]uint64     // see View.Rank
	budget   map[stmt.Key]uint64     // only members that have a budget
	version  stmt.ID                 // hash of the member statements, in arrival order
}

// Network returns the network's ID.
func (v *View) Network() stmt.NetworkID { return v.network }

// Root returns the network's root key, zero for an open network.
func (v *View) Root() stmt.Key { return v.root }

// Version rises with every View of one State. It cannot be compared between nodes.
func (v *View) Version() uint64 { return v.version }

// Instances returns every live instance, sorted by ID.
func (v *View) Instances() []appspec.Spec {
	v.sorted.Do(func() {
		var order []*appspec.Spec // a Spec is large: sort pointers, and copy each Spec once
		for _, iv := range v.insts.all() {
			if iv.spec != nil {
				order = append(order, iv.spec)
			}
		}
		slices.SortFunc(order, func(a, b *appspec.Spec) int { return strings.Compare(a.ID, b.ID) })
		v.specs = slices.Grow(v.specs, len(order))
		for _, spec := range order {
			v.specs = append(v.specs, *spec)
		}
	})
	return v.specs
}

// Instance returns the live instance with this ID.
func (v *View) Instance(id string) (appspec.Spec, bool) {
	iv, ok := v.insts.get(id)
	if !ok || iv.spec == nil {
		return appspec.Spec{}, false
	}
	return *iv.spec, true
}

// InstancesOf returns owner's live instances, sorted by ID. The caller owns the slice.
func (v *View) InstancesOf(owner stmt.Key) []appspec.Spec {
	return lists.Filter(v.Instances(), func(s appspec.Spec) bool { return s.Owner == owner })
}

// Claims returns the claims on instance id, sorted by (Slot, Node). It includes only member nodes
// that MayRun allows. The instance may be unknown: not yet arrived, or already deleted.
func (v *View) Claims(id string) []Claim {
	iv, ok := v.insts.get(id)
	if !ok {
		return nil
	}
	if iv.spec == nil || len(iv.spec.Operators) == 0 {
		return iv.claims
	}
	return lists.Filter(iv.claims, func(c Claim) bool { return v.MayRun(iv.spec, c.Node) })
}

// Unlisted returns the claims of member nodes on unknown instances, sorted by (Instance, Slot,
// Node). The caller owns the slice.
func (v *View) Unlisted() []Claim {
	var out []Claim
	for _, iv := range v.insts.all() {
		if iv.spec == nil {
			out = append(out, iv.claims...)
		}
	}
	slices.SortFunc(out, compareClaims)
	return out
}

// ClaimsBy returns a member node's claims, sorted by (Instance, Slot). The caller owns the slice.
func (v *View) ClaimsBy(node stmt.Key) []Claim {
	nv, ok := v.nodes.get(node)
	if !ok || len(nv.claims) == 0 {
		return nil
	}
	out := make([]Claim, 0, len(nv.claims))
	for _, c := range nv.claims {
		out = append(out, c.toClaim())
	}
	slices.SortFunc(out, compareClaims)
	return out
}

// IsFromEarlierBoot reports whether a claim is older than the last boot of its node's host, so that its VM no
// longer runs. It reports false if the node's record names no run.
func (v *View) IsFromEarlierBoot(c Claim) bool {
	nv, ok := v.nodes.get(c.Node)
	return ok && nv.node != nil && runOf(nv.node).isEarlierBoot(c.Epoch)
}

// Nodes returns the records of all member nodes, sorted by key. It returns the same slice until a
// record changes.
func (v *View) Nodes() []Node { return v.listed.sortedNodes() }

// Node returns the record of a member node.
func (v *View) Node(key stmt.Key) (Node, bool) {
	nv, ok := v.nodes.get(key)
	if !ok || nv.node == nil {
		return Node{}, false
	}
	return *nv.node, true
}

// Bases returns every published base name, sorted by (Name, Publisher).
func (v *View) Bases() []Base { return v.bases }

// Open reports whether the network has no root, so that every key is a member.
func (v *View) Open() bool { return v.members.open }

// IsMember reports whether key has role. An operator is also an owner, and the root key has every
// role except node. In an open network every key has every role.
func (v *View) IsMember(key stmt.Key, role stmt.Role) bool {
	return v.members.hasRole(v.root, key, role)
}

// Admissions returns a hash of the member statements. Equal hashes mean equal roles, operators and
// quotas. The reverse is not true, because the hash depends on the order of arrival.
func (v *View) Admissions() stmt.ID { return v.members.version }

// Roles returns the roles key was admitted to, sorted; not the implied ones.
func (v *View) Roles(key stmt.Key) []stmt.Role { return v.members.roles[key] }

// Members returns every admitted key, sorted.
func (v *View) Members() []stmt.Key {
	return lists.OrEmpty(slices.SortedFunc(maps.Keys(v.members.roles), stmt.Key.Compare))
}

// Revoked reports whether key, or one of its roles, was revoked.
func (v *View) Revoked(key stmt.Key) bool { return v.members.revoked[key] }

// AnyOwner reports whether the root admits every key as an owner.
func (v *View) AnyOwner() bool { return v.members.anyOwner }

// OwnerAllowed reports whether key has the owner role, so that its instances count.
func (v *View) OwnerAllowed(key stmt.Key) bool { return v.IsMember(key, stmt.RoleOwner) }

// Quota returns owner's quota, and whether it has one. The root's own admission comes first, then
// the field-wise maximum of the owner's invites, then the quota for any owner. The root, and the
// owners of an open network, have no quota.
func (v *View) Quota(owner stmt.Key) (q stmt.Quota, bounded bool) {
	m := v.members
	if q, ok := m.quota[owner]; ok {
		return q, true
	}
	for _, r := range m.roles[owner] {
		if r != stmt.RoleNode {
			return q, false
		}
	}
	if m.open || owner == v.root || !m.anyOwner {
		return q, false
	}
	return m.anyQuota, m.anyQuota != stmt.Quota{}
}

// OperatorOf returns the operator key that the root named for a node, or zero.
func (v *View) OperatorOf(node stmt.Key) stmt.Key { return v.members.operator[node] }

// Rank returns key's place in the order of admission. It is 0 if the root admitted the key itself.
// For a key admitted by invites, it is their earliest expiry in Unix seconds. Members with
// a budget follow all those, and keys without their own admission come last.
// A key cannot choose its place, and all keys of one invite are equal.
func (v *View) Rank(key stmt.Key) uint64 {
	r, ok := v.members.rank[key]
	switch {
	case ok:
		return r
	case key == v.root && !key.IsZero():
		return 0
	}
	return math.MaxUint64
}

func (m *memberView) hasRole(root, key stmt.Key, role stmt.Role) bool {
	if key.IsZero() {
		return false
	}
	if m.open {
		return true
	}
	if key == root {
		return role != stmt.RoleNode
	}
	for _, r := range m.roles[key] {
		if r == role || (r == stmt.RoleOperator && role == stmt.RoleOwner) {
			return true
		}
	}
	return role == stmt.RoleOwner && m.anyOwner && !m.revoked[key]
}

func compareClaims(a, b Claim) int {
	return cmp.Or(strings.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot), a.Node.Compare(b.Node), a.Owner.Compare(b.Owner))
}
