package crdt

import "github.com/formthefog/formation/crdt/stmt"

// Home is the origin of a slot's mesh addresses. They derive from the key of the first node that
// ran the slot, and each later claim takes them over.
type Home struct {
	Node     stmt.Key
	Address  string // the IPv4 address, or "" if the slot has none
	Address6 string // for display; peers derive it
}

// SlotAddresses returns the addresses that follow the replica from node to node. They are empty
// while its guest is not on the mesh.
func (c Claim) SlotAddresses() (address, address6 string) {
	if c.Home.Node.IsZero() || c.MeshKey == "" {
		return c.Address, c.Address6
	}
	if c.Home.Address == "" {
		return c.Address, c.Home.Address6
	}
	return c.Home.Address, c.Home.Address6
}

// claimHome is a Home in a claim's body.
type claimHome struct {
	Node     stmt.Key   `cbor:"node"`
	Address  sharedText `cbor:"addr,omitempty"`
	Address6 sharedText `cbor:"addr6,omitempty"`
}

// UnmarshalCBOR reads a value of another shape as no home, for the reason given at claimCode.
func (h *claimHome) UnmarshalCBOR(b []byte) error {
	type plain claimHome
	if stmt.Unmarshal(b, (*plain)(h)) != nil || h.Node.IsZero() {
		*h = claimHome{}
	}
	return nil
}

// claimFlag is a bool that reads any value but true as false, for the same reason.
type claimFlag bool

// UnmarshalCBOR never fails.
func (f *claimFlag) UnmarshalCBOR(b []byte) error {
	*f = string(b) == "\xf5" // true
	return nil
}
