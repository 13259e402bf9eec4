package meshaddr

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
)

// The first byte of a key tells its standing, and the second its rank.
type members struct{}

func (members) Rank(k stmt.Key) uint64                { return uint64(k[1]) }
func (members) IsMember(k stmt.Key, _ stmt.Role) bool { return k[0] == 'n' }
func (members) Revoked(k stmt.Key) bool               { return k[0] == 'r' }

var one, two, three = stmt.Key{'n', 1}, stmt.Key{'n', 2}, stmt.Key{'n', 3}

// crowded has about 750 IPv4 addresses.
var crowded, _ = wg.NewSpace([32]byte{1}, netip.MustParsePrefix("10.0.0.0/22"))

// replica returns slot 0 of app as an honest node claims it.
func replica(node, home stmt.Key, generation uint64, ready bool) reach.Party {
	p := reach.Party{Instance: "app", Node: node, Generation: generation, Ready: ready}
	p.Address4 = crowded.Candidate4(p.Identity(), 0)
	if home != node {
		p.Home = home
		p.Home4 = crowded.Candidate4(p.SlotIdentity(), 0)
	}
	return p
}

func with(p reach.Party, change func(*reach.Party)) reach.Party {
	change(&p)
	return p
}

// addressesOn returns the addresses, as docs/reference/wire.md derives them, of the replica on a node.
func addressesOn(node stmt.Key) Pair {
	id := slices.Concat([]byte("r"), node[:], []byte("app"), []byte{0})
	return Pair{crowded.Candidate4(id, 0), crowded.Address6(id)}
}

func TestHolderOfASlot(t *testing.T) {
	all := func(reach.Party) bool { return true }
	oneIsDead := func(p reach.Party) bool { return p.Node != one }
	for _, tt := range []struct {
		name          string
		holder, other reach.Party
		isAlive       func(reach.Party) bool
	}{
		{"the new replica boots", replica(one, one, 1, true), replica(two, one, 2, false), all},
		{"the same, seen by a device", replica(one, one, 1, true), replica(two, one, 2, false), nil},
		{"both are ready", replica(two, one, 2, true), replica(one, one, 1, true), all},
		{"the old replica stops", replica(two, one, 2, true), replica(one, one, 1, false), all},
		{"a second move", replica(three, one, 3, true), replica(two, one, 2, true), all},
		{"a takeover boots", replica(two, one, 2, false), replica(one, one, 1, true), oneIsDead},
		{"a device sees an unhealthy takeover", with(replica(two, one, 2, false), func(p *reach.Party) { p.WasReady = true }), replica(one, one, 1, true), nil},
		{"the later replica is across a partition", replica(two, one, 2, true), replica(one, one, 3, true), oneIsDead},
		{"both sides of a partition took over", replica(three, one, 2, true), replica(two, one, 2, true), all},
		{"the replica returns to its home", replica(two, one, 2, true), replica(one, one, 3, false), all},
	} {
		for at, parties := range [][]reach.Party{{tt.holder, tt.other}, {tt.other, tt.holder}} {
			got := Assign(crowded, members{}, parties, tt.isAlive)
			holder, other, slot := got[at], got[1-at], addressesOn(one)
			if holder.Main() != slot || holder.Named != slot || slices.Contains(other.Routed(), slot.V4) || slices.Contains(other.Routed(), slot.V6) {
				t.Errorf("%s: the holder has %+v and the other %+v; the slot has %v", tt.name, holder, other, slot)
			}
			if len(other.Main().List()) != 2 {
				t.Errorf("%s: the other replica cannot reach its peers: %+v", tt.name, other)
			}
			if other.Named != slot {
				t.Errorf("%s: the other replica's name is %v, want %v", tt.name, other.Named, slot)
			}
			if holder.Node != addressesOn(tt.holder.Node) || other.Node != addressesOn(tt.other.Node) {
				t.Errorf("%s: the addresses from the nodes are %v and %v", tt.name, holder.Node, other.Node)
			}
		}
	}
}

// A node that returns to the slot's home opens connections before it is ready. They must last.
func TestOwnAddressesOutlastTheMove(t *testing.T) {
	during := Assign(crowded, members{}, []reach.Party{replica(one, one, 3, false), replica(two, one, 2, true)}, nil)[0]
	after := Assign(crowded, members{}, []reach.Party{replica(one, one, 3, true)}, nil)[0]
	if after.Own != during.Main() || after.Main() != addressesOn(one) {
		t.Errorf("during the move %+v, afterwards %+v", during, after)
	}
}

func TestAnAddressCannotBeStolen(t *testing.T) {
	device := reach.Party{Device: stmt.Key{'d'}}
	// thiefOf tries homes of one kind until one yields the address.
	thiefOf := func(at netip.Addr, node stmt.Key, standing, rank byte) reach.Party {
		p := reach.Party{Instance: "other", Node: node, Home4: at, Ready: true, Generation: 99}
		for i := 0; !crowded.MayClaim(at, p.SlotIdentity()) || !p.HasMoved(); i++ {
			p.Home = stmt.Key{standing, rank, byte(i), byte(i >> 8), 1}
		}
		return p
	}
	removed := stmt.Key{'r', 9}
	for _, tt := range []struct {
		name                 string
		victim               reach.Party
		thief                stmt.Key
		homeStanding, homeAt byte
	}{
		{"an invented home", replica(two, two, 1, true), one, 'x', 0},
		{"an invented home against a moved replica", replica(three, two, 1, true), one, 'x', 0},
		{"an invented home against a removed one", replica(three, removed, 1, true), one, 'x', 0},
		{"an invented home against a device", device, one, 'x', 0},
		{"a later node borrows an early home", replica(two, one, 1, true), three, 'n', 0},
	} {
		want := Assign(crowded, members{}, []reach.Party{tt.victim}, nil)[0]
		got := Assign(crowded, members{}, []reach.Party{tt.victim, thiefOf(want.Slot.V4, tt.thief, tt.homeStanding, tt.homeAt)}, nil)
		if !want.Slot.V4.IsValid() || got[0] != want || slices.Contains(got[1].Routed(), want.Slot.V4) {
			t.Errorf("%s: the victim had %+v and has %+v; the thief has %+v", tt.name, want, got[0], got[1])
		}
	}
}

// Whatever nodes claim, no address leads to two parties.
func TestEachAddressHasOneHolder(t *testing.T) {
	keys := []stmt.Key{one, two, three, {'r', 1}, {'x'}}
	rapid.Check(t, func(t *rapid.T) {
		var parties []reach.Party
		for instance := range rapid.IntRange(1, 20).Draw(t, "instances") {
			for _, node := range keys[:rapid.IntRange(1, 3).Draw(t, "claims")] {
				p := reach.Party{Instance: fmt.Sprint(instance), Node: node, Home: rapid.SampledFrom(keys).Draw(t, "home"),
					Ready: rapid.Bool().Draw(t, "ready"), Generation: rapid.Uint64Max(2).Draw(t, "generation")}
				p.Address4 = crowded.Candidate4(p.Identity(), rapid.IntRange(0, 1).Draw(t, "candidate"))
				p.Home4 = crowded.Candidate4(p.SlotIdentity(), rapid.IntRange(0, 1).Draw(t, "home's candidate"))
				parties = append(parties, p)
			}
		}
		holders := map[netip.Addr]int{}
		for i, a := range Assign(crowded, members{}, parties, nil) {
			for _, at := range a.Routed() {
				if j, held := holders[at]; held && j != i {
					t.Fatalf("%s leads to %+v and to %+v", at, parties[i], parties[j])
				}
				holders[at] = i
			}
		}
	})
}
