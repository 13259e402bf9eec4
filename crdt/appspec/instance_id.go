package appspec

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"fmt"

	"github.com/formthefog/formation/crdt/stmt"
)

// DocID is the binary form of an instance ID.
type DocID [20]byte

var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns the 32 characters that users see.
func (d DocID) String() string { return idEncoding.EncodeToString(d[:]) }

// UnmarshalCBOR accepts a byte string of exactly 20 bytes.
func (d *DocID) UnmarshalCBOR(b []byte) error {
	if len(b) != 21 || b[0] != 0x54 {
		return fmt.Errorf("%w: instance ID", stmt.ErrInvalid)
	}
	copy(d[:], b[1:])
	return nil
}

// ParseDocID is the inverse of [DocID.String]; errors wrap ErrInvalid.
func ParseDocID(s string) (DocID, error) {
	var d DocID
	if len(s) != idEncoding.EncodedLen(len(d)) {
		return d, fmt.Errorf("%w: instance ID %q", stmt.ErrInvalid, s)
	}
	b, err := idEncoding.DecodeString(s)
	if err != nil {
		return d, fmt.Errorf("%w: instance ID %q", stmt.ErrInvalid, s)
	}
	return DocID(b), nil
}

// InstanceID returns the ID of the counter-th instance that device creates for owner: the first 20
// bytes of SHA-256 over a tag, the two keys and the counter. Every spec statement names its device
// and counter, so anyone can check in O(1) whose instance it changes.
func InstanceID(owner, device stmt.Key, counter uint64) DocID {
	h := sha256.New()
	h.Write([]byte("formation/instance/1\x00"))
	h.Write(owner[:])
	h.Write(device[:])
	h.Write(binary.BigEndian.AppendUint64(nil, counter))
	return DocID(h.Sum(nil)[:20])
}
