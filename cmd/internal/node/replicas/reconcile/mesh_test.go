package reconcile

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
)

// crowded returns a mesh with so few addresses that claims collide.
func crowded(t *testing.T) *GuestMesh {
	space, err := wg.NewSpace([32]byte{1}, netip.MustParsePrefix("10.0.0.0/22"))
	must(t, err)
	return &GuestMesh{Space: space, Endpoint: func() netip.AddrPort { return netip.MustParseAddrPort("192.0.2.1:51820") }}
}

// rankedNodes is an open network whose nodes have these ranks.
type rankedNodes map[stmt.Key]uint64

func (r rankedNodes) Rank(k stmt.Key) uint64          { return r[k] }
func (rankedNodes) IsMember(stmt.Key, stmt.Role) bool { return true }
func (rankedNodes) Revoked(stmt.Key) bool             { return false }
func (rankedNodes) Nodes() []crdt.Node                { return nil }
func (rankedNodes) Devices(stmt.Key) []crdt.Device    { return nil }
func (rankedNodes) Root() stmt.Key                    { return stmt.Key{} }
func (rankedNodes) Public() bool                      { return false }

func TestAddressesOfGuests(t *testing.T) {
	m := crowded(t)
	self, other := stmt.Key{1}, stmt.Key{2}
	mine := reach.Party{Node: self, Instance: "app", Slot: 0}.Identity()
	first, second := m.Space.Candidate4(mine, 0).String(), m.Space.Candidate4(mine, 1).String()
	// thief is a claim by another node that may have our first candidate too.
	thief := crdt.Claim{Node: other}
	for i := 0; thief.Instance == ""; i++ {
		name := "x" + strings.Repeat("y", i)
		if m.Space.MayClaim(m.Space.Candidate4(mine, 0), (reach.Party{Node: other, Instance: name}).Identity()) {
			thief.Instance, thief.Address = name, first
		}
	}
	stranger := thief
	stranger.Owner = stmt.Key{9}
	late := map[stmt.Key]uint64{other: 1}
	early := map[stmt.Key]uint64{self: 1}
	for _, tt := range []struct {
		name   string
		has    string
		others []crdt.Claim
		nodes  []crdt.Node
		ranks  map[stmt.Key]uint64
		want   string
	}{
		{"nobody else", "", nil, nil, nil, first},
		{"the guest keeps a valid address", second, nil, nil, nil, second},
		{"the guest's address is not one of its candidates", "10.0.3.77", nil, nil, nil, first},
		{"the guest's address is malformed", "app", nil, nil, nil, first},
		{"a node admitted earlier claims the address", first, []crdt.Claim{thief}, nil, early, second},
		{"a node admitted later claims the address", first, []crdt.Claim{thief}, nil, late, first},
		{"a new guest leaves a later node its address", "", []crdt.Claim{thief}, nil, late, second},
		{"another owner cannot take the address", first, []crdt.Claim{stranger}, nil, early, first},
		{"a new guest avoids another owner's address", "", []crdt.Claim{stranger}, nil, late, second},
		{"another guest claims an address it may not have", "", []crdt.Claim{{Node: other, Instance: "zzz", Slot: 7, Address: first}}, nil, early, first},
		{"a node claims an address it may not have", "", nil, []crdt.Node{{Key: other, Address4: netip.MustParseAddr(first)}}, early, first},
	} {
		w := world.World{Claims: map[string][]crdt.Claim{}, Nodes: tt.nodes, MayRun: func(*appspec.Spec, stmt.Key) bool { return true }}
		for _, c := range tt.others {
			w.Claims[c.Instance] = append(w.Claims[c.Instance], c)
			w.Instances = append(w.Instances, appspec.Spec{ID: c.Instance, Owner: c.Owner, Replicas: 8})
		}
		claims := []crdt.Claim{
			{Node: self, Instance: "app", MeshKey: "key", Address: tt.has},
			{Node: self, Instance: "db", Address: "10.0.1.1", Address6: "fd00::1", Endpoint: "192.0.2.9:1"}, // its guest is not up
		}
		m.assignAddresses(rankedNodes(tt.ranks), w, self, claims)
		c := claims[0]
		if c.Address != tt.want || c.Address6 != m.Space.Address6(mine).String() || c.Endpoint != "192.0.2.1:51820" {
			t.Errorf("%s: %s, %s, %s; want %s", tt.name, c.Address, c.Address6, c.Endpoint, tt.want)
		}
		if d := claims[1]; d.Address+d.Address6+d.Endpoint != "" {
			t.Errorf("%s: a guest without a mesh key has an address: %+v", tt.name, d)
		}
	}
	none := []crdt.Claim{{Node: self, Instance: "app", MeshKey: "key", Address: first, Address6: "fd00::1", Endpoint: "192.0.2.1:1"}}
	(*GuestMesh)(nil).assignAddresses(nil, world.World{}, self, none)
	if c := none[0]; c.MeshKey+c.Address+c.Address6+c.Endpoint != "" {
		t.Errorf("without a mesh: %+v", c)
	}
}

// The guests of one node never get one address twice.
func TestAddressesOfOneNodeDiffer(t *testing.T) {
	m := crowded(t)
	m.Endpoint = func() netip.AddrPort { return netip.AddrPort{} }
	var claims []crdt.Claim
	for i := range 200 {
		claims = append(claims, crdt.Claim{Instance: "app", Slot: i % 64, Node: stmt.Key{1}, MeshKey: "key"})
		claims[i].Instance += strings.Repeat("x", i/64)
	}
	for range 2 { // what is chosen once stays
		before := map[int]string{}
		for i, c := range claims {
			before[i] = c.Address
		}
		m.assignAddresses(rankedNodes{}, world.World{}, stmt.Key{1}, claims)
		seen := map[string]bool{}
		for i, c := range claims {
			if c.Address == "" || seen[c.Address] || before[i] != "" && before[i] != c.Address || c.Endpoint != "" {
				t.Fatalf("%d: %+v, had %s", i, c, before[i])
			}
			seen[c.Address] = true
		}
	}
}
