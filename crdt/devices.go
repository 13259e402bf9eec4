package crdt

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MaxDevices is the most devices of one owner. Beyond it, the lowest keys count.
const MaxDevices = 32

// MaxOwnNodes is the most nodes that one owner can list. Beyond it, the lowest keys count.
const MaxOwnNodes = 256

// maxDeviceNumber limits how often a device's description can change.
const maxDeviceNumber = 1 << 32

// Device is a key that acts for its owner: it can open sessions and be a delegate of instances. It
// cannot sign in the owner's name.
type Device struct {
	Key  stmt.Key
	Name string // a DNS label for display; may be empty
	// MeshKey is the device's WireGuard public key, zero when it has none.
	MeshKey stmt.Key
	// Node marks a node that the owner runs. Such an entry cannot act for the owner, and its mesh
	// key is in its node record.
	Node bool
	// May limits a device to these scopes.
	May Scopes
}

// deviceBody describes a device or node in an owner statement. Of two descriptions of one key, the
// one with the higher (Number, Name, Mesh, Node, May, ScopedMesh) wins.
//
// A device with scopes sets Node, and has its mesh key in ScopedMesh. A stored copy of its entry that lacks
// May and ScopedMesh therefore lets it neither connect nor join the mesh.
type deviceBody struct {
	Key    stmt.Key `cbor:"key"`
	Number uint64   `cbor:"n,omitempty"`
	Name   string   `cbor:"name,omitempty"`
	Mesh   stmt.Key `cbor:"mesh,omitzero"`
	Node   bool     `cbor:"node,omitempty"`

	May        Scopes   `cbor:"may,omitempty"`
	ScopedMesh stmt.Key `cbor:"wg,omitzero"`
}

func (d deviceBody) isNode() bool { return d.Node && d.May == "" }

func (d deviceBody) toDevice() Device {
	if d.May != "" {
		return Device{Key: d.Key, Name: d.Name, MeshKey: d.ScopedMesh, May: d.May}
	}
	return Device{Key: d.Key, Name: d.Name, MeshKey: d.Mesh, Node: d.Node}
}

func (d Device) toBody() deviceBody {
	if d.May != "" {
		return deviceBody{Key: d.Key, Name: d.Name, Node: true, May: d.May, ScopedMesh: d.MeshKey}
	}
	return deviceBody{Key: d.Key, Name: d.Name, Mesh: d.MeshKey, Node: d.Node}
}

func (d deviceBody) compare(o deviceBody) int {
	return cmp.Or(cmp.Compare(d.Number, o.Number), cmp.Compare(d.Name, o.Name), bytes.Compare(d.Mesh[:], o.Mesh[:]), lists.CompareBools(d.Node, o.Node),
		cmp.Compare(d.May, o.May), d.ScopedMesh.Compare(o.ScopedMesh))
}

// checkDevices validates the device lists of an owner statement.
func (b *ownerBody) checkDevices(owner stmt.Key) error {
	for i, d := range b.Devices {
		switch {
		case i > 0 && b.Devices[i-1].Key.Compare(d.Key) >= 0:
			return fmt.Errorf("%w: devices out of order or repeated", stmt.ErrInvalid)
		case d.Key.IsZero() || d.Key == owner:
			return fmt.Errorf("%w: a device's key is zero or the owner's key", stmt.ErrInvalid)
		case d.Name != "" && !stmt.IsLabel(d.Name):
			return fmt.Errorf("%w: device name %.80q is not a DNS label", stmt.ErrInvalid, d.Name)
		case d.Node && !d.Mesh.IsZero():
			return fmt.Errorf("%w: node %s is listed with a mesh key, which belongs in its node record", stmt.ErrInvalid, d.Key)
		case len(d.May) > maxScopesText:
			return fmt.Errorf("%w: the scopes of device %s have %d bytes", stmt.ErrInvalid, d.Key, len(d.May))
		case d.Number >= maxDeviceNumber:
			return fmt.Errorf("%w: description %d of device %s", stmt.ErrInvalid, d.Number, d.Key)
		}
		if b.removesDevice(d.Key) {
			return fmt.Errorf("%w: device %s both listed and removed", stmt.ErrInvalid, d.Key)
		}
	}
	for i := 1; i < len(b.Gone); i++ {
		if b.Gone[i-1].Compare(b.Gone[i]) >= 0 {
			return fmt.Errorf("%w: removed devices out of order or repeated", stmt.ErrInvalid)
		}
	}
	return nil
}

func (b *ownerBody) removesDevice(key stmt.Key) bool {
	_, gone := slices.BinarySearchFunc(b.Gone, key, stmt.Key.Compare)
	return gone
}

// subsumesDevices reports whether b has all of o's removals, and has removed or describes at least
// as recently every device that o lists.
func (b ownerBody) subsumesDevices(o ownerBody) bool {
	for _, k := range o.Gone {
		if !b.removesDevice(k) {
			return false
		}
	}
	for _, d := range o.Devices {
		at, ok := slices.BinarySearchFunc(b.Devices, d, func(x, y deviceBody) int { return x.Key.Compare(y.Key) })
		if !b.removesDevice(d.Key) && (!ok || b.Devices[at].compare(d) < 0) {
			return false
		}
	}
	return true
}

// mergeDevices returns the winning description of each listed device, and the removed devices.
func (o *ownerState) mergeDevices() (listed map[stmt.Key]deviceBody, gone map[stmt.Key]bool) {
	listed, gone = map[stmt.Key]deviceBody{}, map[stmt.Key]bool{}
	for _, st := range o.stmts { // any order: the highest description
		for _, k := range st.body.Gone {
			gone[k] = true
		}
		for _, d := range st.body.Devices {
			if old, ok := listed[d.Key]; !ok || old.compare(d) < 0 {
				listed[d.Key] = d
			}
		}
	}
	for k := range gone { // any order: independent
		delete(listed, k)
	}
	return listed, gone
}

// devicesOf returns an owner's devices and nodes within the limits, sorted by key.
func (s *State) devicesOf(owner stmt.Key) []Device {
	o := s.owners[owner]
	if o == nil || o.closed || s.members.isEnded(owner) {
		return nil
	}
	listed, _ := o.mergeDevices()
	var out []Device
	counted := map[bool]int{}
	for _, k := range slices.SortedFunc(maps.Keys(listed), stmt.Key.Compare) {
		d := listed[k].toDevice()
		if counted[d.Node]++; counted[d.Node] <= deviceLimit(d.Node) {
			out = append(out, d)
		}
	}
	return out
}

func deviceLimit(nodes bool) int {
	if nodes {
		return MaxOwnNodes
	}
	return MaxDevices
}

// refreshDevices recomputes owner's devices for the next View.
func (s *State) refreshDevices(owner stmt.Key) {
	list := s.devicesOf(owner)
	if len(list) == 0 && len(s.devices[owner]) == 0 {
		return
	}
	s.devices = maps.Clone(s.devices) // a View may refer to it
	if s.devices == nil {
		s.devices = map[stmt.Key][]Device{}
	}
	s.devices[owner] = list
	if len(list) == 0 {
		delete(s.devices, owner)
	}
}

// Devices returns owner's listed devices and nodes, sorted by key.
func (v *View) Devices(owner stmt.Key) []Device { return v.devices[owner] }

// SpeaksFor reports whether owner is admitted and key is the owner or one of its devices.
func (v *View) SpeaksFor(key, owner stmt.Key) bool {
	_, listed := v.Device(owner, key)
	return v.OwnerAllowed(owner) && (key == owner || listed)
}

// devicePage spreads devices over 64 pages, as pageOf does for instances.
func devicePage(k stmt.Key) byte { return k[0] >> 2 }

// keysOnPageOf returns the keys of m that share a page with key, sorted.
func keysOnPageOf[V any](key stmt.Key, m map[stmt.Key]V) []stmt.Key {
	return lists.Filter(slices.SortedFunc(maps.Keys(m), stmt.Key.Compare), func(k stmt.Key) bool { return devicePage(k) == devicePage(key) })
}

// Devices returns the owner's devices and nodes that this Author knows.
func (a *Author) Devices() []Device { return a.state.devicesOf(a.owner) }

// SetDevice adds a device or node, or replaces its description. It returns ErrInvalid for a removed
// key, because removal is permanent, and if a device would become a node or the reverse. Other
// errors wrap ErrQuota, ErrNotOwner or stmt.ErrTooLarge.
//
// A device with scopes also becomes a delegate of exactly the instances that it may deploy.
func (a *Author) SetDevice(d Device) (raws [][]byte, err error) {
	if raws, err = a.listDevice(d); err != nil || d.May == "" {
		return raws, err
	}
	more, err := a.delegateByScopes(d)
	if err != nil {
		return nil, err
	}
	return append(raws, more...), nil
}

func (a *Author) listDevice(d Device) (raws [][]byte, err error) {
	return a.changeDevices(d.Key, func(listed map[stmt.Key]deviceBody, gone map[stmt.Key]bool) error {
		old, known := listed[d.Key]
		switch {
		case gone[d.Key]:
			return fmt.Errorf("%w: device %s was removed permanently and needs a new key", stmt.ErrInvalid, d.Key)
		case known && old.isNode() != d.Node, d.Node && d.May != "":
			return fmt.Errorf("%w: %s is listed as a device or as a node, and cannot be both", stmt.ErrInvalid, d.Key)
		case !known && countDevices(listed, d.Node) >= deviceLimit(d.Node):
			return fmt.Errorf("%w: %d devices or nodes", ErrQuota, deviceLimit(d.Node))
		}
		add := d.toBody()
		if known {
			add.Number = old.Number + 1
		}
		listed[d.Key] = add
		return checkDeployers(listed)
	})
}

func countDevices(listed map[stmt.Key]deviceBody, nodes bool) int {
	return lists.CountValues(listed, func(d deviceBody) bool { return d.isNode() == nodes })
}

// RemoveDevice removes a device or node permanently. The key remains a delegate of its instances
// until Undelegate. Errors wrap ErrNotFound or ErrNotOwner.
func (a *Author) RemoveDevice(key stmt.Key) (raws [][]byte, err error) {
	return a.changeDevices(key, func(listed map[stmt.Key]deviceBody, gone map[stmt.Key]bool) error {
		if _, ok := listed[key]; !ok {
			return fmt.Errorf("%w: no device %s", ErrNotFound, key)
		}
		delete(listed, key)
		gone[key] = true
		return nil
	})
}

// Undelegate re-roots every instance that has key as a delegate, without that key, and returns
// their IDs. The key's earlier changes stay; its later ones are refused. Errors are those of Set.
func (a *Author) Undelegate(key stmt.Key) (ids []string, raws [][]byte, err error) {
	for _, s := range a.Instances() {
		if !slices.Contains(s.Delegates, key) {
			continue
		}
		set, err := a.Set(s.ID, func(s *appspec.Spec) {
			s.Delegates = slices.DeleteFunc(s.Delegates, func(k stmt.Key) bool { return k == key })
		})
		if err != nil {
			return nil, nil, err
		}
		ids, raws = append(ids, s.ID), append(raws, set...)
	}
	return ids, raws, nil
}

// isDeviceRemoved reports whether owner has removed the device key.
func (s *State) isDeviceRemoved(owner, key stmt.Key) bool {
	o := s.owners[owner]
	return o != nil && slices.ContainsFunc(slices.Collect(maps.Values(o.stmts)), func(st *ownerStmt) bool {
		return st.body.removesDevice(key)
	})
}

// changeDevices applies change to the device lists and signs the page of key. The result subsumes
// every statement about that page's devices that this Author knows.
func (a *Author) changeDevices(key stmt.Key, change func(map[stmt.Key]deviceBody, map[stmt.Key]bool) error) ([][]byte, error) {
	fail := func(err error) ([][]byte, error) { return nil, fmt.Errorf("device %s: %w", key, err) }
	if err := a.requireOwnerKey(); err != nil {
		return nil, err
	}
	o := a.state.owners[a.owner]
	if o == nil {
		o = &ownerState{}
	}
	listed, gone := o.mergeDevices()
	if err := change(listed, gone); err != nil {
		return fail(err)
	}
	var b ownerBody
	for _, k := range keysOnPageOf(key, listed) {
		b.Devices = append(b.Devices, listed[k])
	}
	b.Gone = keysOnPageOf(key, gone)
	if err := b.checkDevices(a.owner); err != nil {
		return fail(err)
	}
	raw, err := a.signOwner(b)
	if err != nil {
		return fail(err)
	}
	if err := a.applyOwn(raw); err != nil {
		return fail(err)
	}
	return [][]byte{raw}, nil
}
