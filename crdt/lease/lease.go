package lease

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Times are the durations of leases. All nodes of a network must use the same.
type Times struct {
	Lease  time.Duration // from a request until another node may hold the lease
	Margin time.Duration // safety margin before and after the end of a lease
}

// DefaultTimes are short enough for a takeover within a minute, and long enough for a voter to
// restart.
var DefaultTimes = Times{Lease: 30 * time.Second, Margin: 5 * time.Second}

func (t Times) promiseTime() time.Duration { return t.Lease + t.Margin }

// SetID names the voters of an instance in one term.
type SetID [16]byte

// UnmarshalCBOR accepts a byte string of exactly 16 bytes.
func (s *SetID) UnmarshalCBOR(b []byte) error {
	if len(b) != 17 || b[0] != 0x50 {
		return stmt.ErrEncoding
	}
	copy(s[:], b[1:])
	return nil
}

// SetOf is the first 16 bytes of SHA-256("formation/voters/1" ‖ 00 ‖ term as
// uint64 big endian ‖ the keys in ascending order).
func SetOf(term uint64, voters []stmt.Key) SetID {
	keys := slices.Clone(voters)
	slices.SortFunc(keys, stmt.Key.Compare)
	h := sha256.New()
	h.Write([]byte("formation/voters/1\x00"))
	h.Write(binary.BigEndian.AppendUint64(nil, term))
	for _, k := range keys {
		h.Write(k[:])
	}
	return SetID(h.Sum(nil)[:16])
}

// Request is a holder's request to a voter.
type Request struct {
	Instance string
	Set      SetID
	Term     uint64 // Set and Term come from the voter's copy of the spec
	Holder   stmt.Key
	// Run distinguishes hosts that have the holder's key: a promise to one does not apply to
	// another. A promise to run 0, as a stored vote may have it, applies to any host.
	Run uint64
	// Generation is the generation of the holder's claim, as the voter knows it.
	Generation uint64
	// Nonce distinguishes one holder's requests.
	Nonce uint64
	// Held means that the holder had a lease when it asked, from this set or the previous one.
	Held bool
	// Release withdraws the request with that nonce.
	Release bool
}

// Answer is a voter's answer.
type Answer struct {
	Granted bool
	Busy    bool   // another holder has the vote
	Later   bool   // a later claim on the slot is known, and nobody has the vote
	Reason  string // the reason for a refusal, for display
}
