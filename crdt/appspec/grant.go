package appspec

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Grant is the owner's rule for who gets the key of a confidential instance. The rest of the spec completes
// it: the granted releases are the spec's and its Fallback, and the granted nodes are its hosts. An instance
// has a Grant from its creation, or never. Only the owner changes it. A Grant in a Spec is never modified.
type Grant struct {
	// Key is the public half of the instance's key; see package instancekey. Author.Create sets it.
	Key stmt.Key `cbor:"key" json:"key"`
	// Simulated accepts the evidence of simulated processors, which every host can forge. It never changes: a host
	// that has once got the key keeps it.
	Simulated bool `cbor:"simulated,omitempty" json:"simulated,omitempty"`
	// Time is when the owner last signed the grant, in Unix seconds. Guests have no true clock, so they
	// judge certificates at this time, and believe no earlier one.
	Time uint64 `cbor:"time" json:"time"`
	// Firmware has the lowest levels for each accepted family of processors.
	Firmware map[string]FirmwareLevels `cbor:"firmware,omitempty" json:"firmware,omitempty"`
	// Chips are the IDs of the accepted processors; empty: any.
	Chips [][]byte `cbor:"chips,omitempty" json:"chips,omitempty"`
	// RevocationLists are the vendor's, in DER.
	RevocationLists [][]byte `cbor:"revoked,omitempty" json:"revocation_lists,omitempty"`
	// PlainPeers name the owner's ordinary instances that the guests accept on the mesh.
	PlainPeers []string `cbor:"plain,omitempty" json:"plain_peers,omitempty"`
	// Slots are sorted by slot. Change them with WithSlot.
	Slots []SlotGrant `cbor:"slots,omitempty" json:"slots,omitempty"`
}

// FirmwareLevels are the versions of the parts of an AMD processor's firmware.
type FirmwareLevels struct {
	Boot      uint8 `cbor:"boot" json:"boot"`
	TEE       uint8 `cbor:"tee" json:"tee"`
	SNP       uint8 `cbor:"snp" json:"snp"`
	Microcode uint8 `cbor:"ucode" json:"microcode"`
}

// SlotGrant says which disks the guests of one slot accept.
type SlotGrant struct {
	Slot int `cbor:"slot" json:"slot"`
	// Rewinds counts the times that the owner has allowed an older or empty disk, as for a restore.
	Rewinds uint64 `cbor:"rewinds,omitempty" json:"rewinds,omitempty"`
	// Filled means that the owner has put data into the slot's volumes, so that empty ones are never right.
	Filled bool `cbor:"filled,omitempty" json:"filled,omitempty"`
	// FormerKey has the keys of disks that come from other instances or slots. It is encrypted.
	FormerKey []byte `cbor:"former,omitempty" json:"former_key,omitempty"`
}

// String returns all values, so that equal specs print alike.
func (g *Grant) String() string {
	if g == nil {
		return "none"
	}
	return fmt.Sprint(*g)
}

// Slot returns the grant of a slot.
func (g *Grant) Slot(slot int) SlotGrant {
	if at := slices.IndexFunc(g.Slots, func(s SlotGrant) bool { return s.Slot == slot }); at >= 0 {
		return g.Slots[at]
	}
	return SlotGrant{Slot: slot}
}

// WithSlot returns a copy of g with another grant for one slot.
func (g *Grant) WithSlot(s SlotGrant) *Grant {
	c := *g
	c.Slots = append(slices.DeleteFunc(slices.Clone(g.Slots), func(o SlotGrant) bool { return o.Slot == s.Slot }), s)
	slices.SortFunc(c.Slots, func(a, b SlotGrant) int { return a.Slot - b.Slot })
	return &c
}

// IsConfidential reports whether the instance has a grant, even one that this version cannot read.
func (s *Spec) IsConfidential() bool {
	_, unreadable := s.Unknown[keyGrant]
	return s.Grant != nil || unreadable
}

const keyGrant = "confidential"

// criticalGrant is the value of keyCritical in the signed spec of a confidential instance. A node that cannot read the
// grant therefore does not claim the instance.
var criticalGrant = stmt.AppendText(stmt.AppendArray(nil, 1), keyGrant)

// readGrant refuses unknown fields: they may be conditions that this version would not check.
func readGrant(raw []byte) (*Grant, error) {
	g := &Grant{}
	if err := stmt.Unmarshal(raw, g); err != nil {
		return nil, err
	}
	if again, err := stmt.Marshal(g); err != nil || !bytes.Equal(again, raw) {
		return nil, fmt.Errorf("%w: a grant with unknown fields", stmt.ErrInvalid)
	}
	return g, nil
}

func (g *Grant) isValid() bool { return !g.Key.IsZero() && IsValidCounter(g.Time) }

func (d *differ) diffGrant(old, now *Spec) {
	if now.Grant == nil || now.Grant.String() == old.Grant.String() {
		return
	}
	d.setOrRemove(keyGrant, now.Grant, false, now.Grant.isValid())
	if old.Grant == nil {
		d.addOp(keyCritical, criticalGrant)
	}
}

// CheckGrantStays returns an error if a change would expose an instance's data, or lock it away.
func CheckGrantStays(old, now *Spec) error {
	switch {
	case old.IsConfidential() != now.IsConfidential(), (old.Grant == nil) != (now.Grant == nil):
		return fmt.Errorf("%w: an instance is confidential from its creation, or never", stmt.ErrInvalid)
	case old.Grant != nil && old.Grant.Key != now.Grant.Key:
		return fmt.Errorf("%w: the key of a confidential instance cannot change", stmt.ErrInvalid)
	case old.Grant != nil && old.Grant.Simulated != now.Grant.Simulated:
		return fmt.Errorf("%w: an instance accepts simulated processors from its creation, or never", stmt.ErrInvalid)
	}
	return nil
}
