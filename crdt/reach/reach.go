// Package reach decides who may talk with whom on the mesh. It is a pure function of the view.
//
//   - A device talks with its owner's replicas and nodes, as far as its scopes allow.
//   - A replica talks with those devices, with the other replicas of its instance, and with those of its owner's
//     instances that share a network with it.
//   - A node's own station talks with its operators' devices, and with the nodes of the same
//     operator.
//
// WireGuard gets no other keys, and so answers nobody else. A party typically has tens of peers,
// however large the swarm is.
//
// The relation is symmetric once both sides have the same view. A claim counts only if its node is
// a member that the owner allows. Only one claim per node and instance counts, and only the two
// highest generations per slot. Malformed values in a claim are ignored.
//
// A dishonest host can impersonate a replica that it runs, but no other replica and no device.
package reach

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// State is the input for the peers of replicas and devices. *crdt.View implements it.
type State interface {
	InstancesOf(owner stmt.Key) []appspec.Spec
	Claims(instance string) []crdt.Claim
	Devices(owner stmt.Key) []crdt.Device
	MayRun(spec *appspec.Spec, node stmt.Key) bool
}

// Claims is the part of a State that locates replicas.
type Claims interface {
	Claims(instance string) []crdt.Claim
	MayRun(spec *appspec.Spec, node stmt.Key) bool
}

// MaxPeers is the most peers of one party. Devices come first, then replicas by instance, slot and
// generation.
const MaxPeers = 1024

// perSlot is how many claims on one slot count. A replica has two while it moves.
const perSlot = 2

// Key is a WireGuard public key.
type Key [32]byte

// Party is a participant of the mesh: a device if Device is set, a replica if Instance is set, else
// a node.
type Party struct {
	Key   Key
	Owner stmt.Key

	Device stmt.Key
	Name   string // of the device, or the instance

	Instance string
	Slot     int
	Node     stmt.Key // the node, or the replica's host

	// Address4 is the address that the party claims, or zero. Another claimant may win it.
	Address4 netip.Addr
	Ready    bool // the replica is ready

	// The other fields decide about the addresses of a replica's slot; see [crdt.Claim].
	Home       stmt.Key   // zero: Node
	Home4      netip.Addr // claimed like Address4
	Generation uint64
	WasReady   bool // the replica was ready in this run, and is unhealthy now

	// IsNext marks a VM that starts beside the replica's VM, for a release. Only replicas are its
	// peers. StartedBeside marks a replica whose VM began like that.
	IsNext, StartedBeside bool
}

// Identity returns the bytes from which the party's addresses on its node are derived
// (docs/reference/wire.md). It does not depend on the WireGuard key.
func (p Party) Identity() []byte {
	if !p.Device.IsZero() {
		return slices.Concat([]byte("d"), p.Owner[:], p.Device[:])
	}
	if p.IsNode() {
		return slices.Concat([]byte("n"), p.Node[:])
	}
	return slices.Concat([]byte("r"), p.Node[:], []byte(p.Instance), []byte{byte(p.Slot)})
}

// HasMoved reports whether a replica runs on another node than its slot's home.
func (p Party) HasMoved() bool { return !p.Home.IsZero() && p.Home != p.Node }

// SlotIdentity is like Identity, for the addresses that follow a replica from node to node.
func (p Party) SlotIdentity() []byte {
	if p.HasMoved() {
		p.Node = p.Home
	}
	return p.Identity()
}

// PartyOf returns the replica of a claim, without its key and name. It does not check that the
// claim counts.
func PartyOf(c crdt.Claim) Party {
	return Party{Owner: c.Owner, Instance: c.Instance, Slot: c.Slot, Node: c.Node, Address4: parseAddr(c.Address), Ready: c.Ready,
		Home: c.Home.Node, Home4: parseAddr(c.Home.Address), Generation: c.Generation,
		WasReady: c.ReadyAt != 0 && c.Phase == crdt.ClaimUnhealthy, StartedBeside: c.Release.StartedBeside}
}

func (p Party) compare(o Party) int {
	return cmp.Or(devicesFirst(p, o), p.Device.Compare(o.Device),
		cmp.Compare(p.Instance, o.Instance), cmp.Compare(p.Slot, o.Slot))
}

func devicesFirst(p, o Party) int {
	return lists.CompareBools(p.Device.IsZero(), o.Device.IsZero())
}

// OfDevice returns the replicas that a device may reach, or nil if the device is not the owner's.
func OfDevice(s State, owner, device stmt.Key) []Party {
	all := ownerParties(s, owner)
	if !slices.ContainsFunc(all, func(p Party) bool { return p.Device == device && !device.IsZero() }) {
		return nil
	}
	d := findDevice(s.Devices(owner), device)
	return limitPeers(slices.DeleteFunc(all, func(p Party) bool { return !p.Device.IsZero() || !d.MayReachPorts(p.Name) }))
}

func findDevice(devices []crdt.Device, key stmt.Key) crdt.Device {
	return devices[slices.IndexFunc(devices, func(d crdt.Device) bool { return d.Key == key })]
}

// OfReplica returns the peers of the replica that node runs: the devices that may reach it, the other
// replicas on its networks, and their next VMs. It returns nil if the replica's claim does not count.
func OfReplica(s State, owner stmt.Key, instance string, slot int, node stmt.Key) []Party {
	return PartiesOf(s, owner).OfReplica(instance, slot, node)
}

// Parties are those of one owner. They are read from the state once, for any number of its replicas.
type Parties struct {
	present, withNext []Party
	devices           []crdt.Device
	networks          map[string][]string // by instance
}

// PartiesOf reads an owner's parties.
func PartiesOf(s State, owner stmt.Key) Parties {
	all := ownerParties(s, owner)
	networks := map[string][]string{}
	for _, spec := range s.InstancesOf(owner) {
		networks[spec.ID] = NetworksOf(&spec)
	}
	return Parties{all, withNextVMs(s, owner, slices.Clone(all)), s.Devices(owner), networks}
}

// OfReplica is the function [OfReplica] for this owner.
func (all Parties) OfReplica(instance string, slot int, node stmt.Key) []Party {
	self := func(p Party) bool {
		return p.Device.IsZero() && p.Instance == instance && p.Slot == slot && p.Node == node
	}
	at := slices.IndexFunc(all.present, self)
	if at < 0 {
		return nil
	}
	return limitPeers(slices.DeleteFunc(slices.Clone(all.withNext), func(p Party) bool {
		if !p.Device.IsZero() {
			return !findDevice(all.devices, p.Device).MayReachPorts(all.present[at].Name)
		}
		return self(p) || p.Instance != instance && !shareNetwork(all.networks[instance], all.networks[p.Instance])
	}))
}

func limitPeers(all []Party) []Party { return all[:min(len(all), MaxPeers)] }

// ownerParties returns an owner's devices and then its replicas. If two have the same key, only the
// first is included.
func ownerParties(s State, owner stmt.Key) []Party {
	var all []Party
	for _, d := range s.Devices(owner) {
		if !d.MeshKey.IsZero() {
			all = append(all, Party{Key: Key(d.MeshKey), Owner: owner, Device: d.Key, Name: d.Name})
		}
	}
	for _, spec := range s.InstancesOf(owner) {
		all = append(all, Replicas(s, spec)...)
	}
	slices.SortStableFunc(all, Party.compare)
	taken := make(map[Key]bool, len(all))
	return slices.DeleteFunc(all, func(p Party) bool {
		was := taken[p.Key]
		taken[p.Key] = true
		return was
	})
}

// Replicas returns the replicas of an instance whose claims count, sorted by slot and then by
// descending generation. Of two claims on a slot with one key, only the later counts: the VM has moved
// with its memory. Replicas of different slots may have the same key.
func Replicas(s Claims, spec appspec.Spec) []Party {
	claims := countingClaims(s, spec)
	out := make([]Party, 0, len(claims))
	for _, c := range claims {
		key, ok := parseKey(c.MeshKey)
		if last := len(out) - 1; !ok || last >= 0 && out[last].Slot == c.Slot && out[last].Key == key {
			continue
		}
		p := PartyOf(*c)
		p.Key, p.Name, p.Instance = key, spec.Name, spec.ID
		out = append(out, p)
	}
	return out
}

// countingClaims returns the claims on an instance that count, in the order of Replicas.
func countingClaims(s Claims, spec appspec.Spec) []*crdt.Claim {
	all := s.Claims(spec.ID)
	claims := make([]*crdt.Claim, 0, len(all))
	for i := range all {
		if c := &all[i]; c.Owner == spec.Owner && c.Slot < spec.Replicas && s.MayRun(&spec, c.Node) {
			claims = append(claims, c)
		}
	}
	slices.SortFunc(claims, func(a, b *crdt.Claim) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), cmp.Compare(b.Generation, a.Generation), bytes.Compare(b.Node[:], a.Node[:]))
	})
	out := claims[:0]
	slot, counted := -1, 0
	lowest := map[stmt.Key]int{}
	for _, c := range claims {
		if low, has := lowest[c.Node]; has && low < c.Slot {
			continue
		}
		lowest[c.Node] = c.Slot
		if c.Slot != slot {
			slot, counted = c.Slot, 0
		}
		if counted++; counted <= perSlot {
			out = append(out, c)
		}
	}
	return out
}

// parseKey and parseAddr accept only the exact form that claims use.
func parseKey(text string) (Key, bool) {
	b, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != len(Key{}) {
		return Key{}, false
	}
	return Key(b), Key(b) != Key{}
}

func parseAddr(text string) netip.Addr {
	if text == "" { // the usual case; an error would be allocated
		return netip.Addr{}
	}
	a, err := netip.ParseAddr(text)
	if err != nil || !a.Is4() {
		return netip.Addr{}
	}
	return a
}
