// Package dagnode encodes DAG-CBOR nodes and checks blocks against their CIDs. It does not check that
// a node's encoding is canonical.
package dagnode

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"
	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/store/internal/chunks"
)

// ErrTooLarge means that a node or a pack exceeds a limit.
var ErrTooLarge = errors.New("too large")

// Link is a CID as DAG-CBOR writes it: tag 42 around a zero byte and the CID.
type Link struct{ cid.Cid }

func (l Link) MarshalCBOR() ([]byte, error) {
	if !l.Defined() {
		return nil, errors.New("undefined link")
	}
	raw := append([]byte{0}, l.Bytes()...)
	return Encoder.Marshal(cbor.Tag{Number: 42, Content: raw})
}

func (l *Link) UnmarshalCBOR(b []byte) error {
	var tag cbor.RawTag
	if err := Decoder.Unmarshal(b, &tag); err != nil {
		return err
	}
	var raw []byte
	if err := Decoder.Unmarshal(tag.Content, &raw); err != nil {
		return err
	}
	if tag.Number != 42 || len(raw) < 1 || raw[0] != 0 {
		return errors.New("not a link")
	}
	c, err := cid.Cast(raw[1:])
	if err != nil {
		return err
	}
	l.Cid = c
	return CheckCID(c)
}

// Encoder writes canonical DAG-CBOR. Decoder limits its input, and tolerates unknown keys.
var (
	Encoder = must(cbor.EncOptions{
		Sort:          cbor.SortLengthFirst, // DAG-CBOR's key order
		IndefLength:   cbor.IndefLengthForbidden,
		NilContainers: cbor.NilContainerAsEmpty,
	}.EncMode())
	Decoder = must(cbor.DecOptions{
		DupMapKey:        cbor.DupMapKeyEnforcedAPF,
		IndefLength:      cbor.IndefLengthForbidden,
		MaxNestedLevels:  16,
		MaxArrayElements: 8192,
		MaxMapPairs:      1024,
	}.DecMode())
)

// must panics on an error that only a bug in this file can cause.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// hashLen is the length in bytes of an untruncated sha2-256 multihash.
const hashLen = 2 + sha256.Size

// CheckCID returns ErrCorrupt unless c is a CIDv1 with an untruncated sha2-256 hash. A store uses
// no other kind of CID.
func CheckCID(c cid.Cid) error {
	p := c.Prefix()
	if p.Version != 1 || p.MhType != multihash.SHA2_256 || p.MhLength != sha256.Size || len(c.Hash()) != hashLen {
		return fmt.Errorf("%w: hash kind of %s is not CIDv1 sha2-256", chunks.ErrCorrupt, c)
	}
	return nil
}

// Verify returns ErrWrongBytes unless data is the block c.
func Verify(c cid.Cid, data []byte) error {
	if err := CheckCID(c); err != nil {
		return err
	}
	if sum := sha256.Sum256(data); !bytes.HasSuffix(c.Hash(), sum[:]) {
		return fmt.Errorf("%w: block %s does not match its hash", chunks.ErrWrongBytes, c)
	}
	return nil
}

// Encode returns the deterministic encoding of a wire type in at most limit bytes, and its CID.
func Encode(v any, limit int) ([]byte, cid.Cid, error) {
	data, err := Encoder.Marshal(v)
	if err != nil {
		return nil, cid.Undef, fmt.Errorf("encode: %w", err)
	}
	if len(data) > limit {
		return nil, cid.Undef, fmt.Errorf("%w: node of %d bytes, at most %d", ErrTooLarge, len(data), limit)
	}
	sum := sha256.Sum256(data)
	return data, cid.NewCidV1(cid.DagCBOR, must(multihash.Encode(sum[:], multihash.SHA2_256))), nil
}
