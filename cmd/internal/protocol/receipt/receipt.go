// Package receipt defines the receipts that a node signs for each owner, and checks their chains.
// docs/reference/wire.md specifies the bytes.
//
// With one chain for the whole node, an owner would need the others' receipts to check the links. Links cannot
// show that the last receipts are missing, so the node also signs an open receipt at the end. Receipts are no
// statements, because every member reads and stores those, and a receipt can exceed their size.
//
// Guarantees: only the node's key can make or change a receipt. A receipt is valid as nothing else, and
// in no other network or chain. [Check] finds a receipt that was changed, removed or reordered
// without that key. [Checked.Compare] finds a history that the node rewrote after the reader saw it.
//
// Not guaranteed: that the node did the work. A receipt proves only what the node claimed.
package receipt

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of a receipt, and of a node's store of receipts.
const (
	MaxLines = 2048
	MaxBytes = 1 << 20
	// A node keeps a receipt for Retention, unless all its receipts together exceed MaxStoredBytes.
	Retention      = 400 * 24 * time.Hour
	MaxStoredBytes = 256 << 20
)

const signatureDomain = "formation/receipt/1\x00"

// Receipt lists what one owner used on one node in one period, which is normally an hour.
type Receipt struct {
	Network stmt.NetworkID `cbor:"network"`
	Node    stmt.Key       `cbor:"node"`
	Owner   stmt.Key       `cbor:"owner"`
	Seq     uint64         `cbor:"seq"`  // from 1, without gaps
	Prev    stmt.ID        `cbor:"prev"` // of the receipt before; zero in the first
	From    int64          `cbor:"from"` // Unix seconds, by the node's clock
	To      int64          `cbor:"to"`
	// Open marks the receipt of the unfinished period. The node signs a new one for each reader, and
	// so states where the chain ends. Kept is the Seq of the oldest receipt that the node still has.
	Open  bool   `cbor:"open,omitempty"`
	Kept  uint64 `cbor:"kept,omitempty"`
	Lines []Line `cbor:"lines,omitempty"`
}

// Subject names what a line is about.
type Subject struct {
	Instance string `cbor:"inst"`
	Slot     uint8  `cbor:"slot,omitempty"`
	Name     string `cbor:"name,omitempty"` // of the instance; empty if the node does not know it
	Pack     string `cbor:"pack,omitempty"` // empty if only disk space was used
	Source   Source `cbor:"src"`
}

// Line is what one replica used with one pack.
type Line struct {
	Subject
	Amounts
}

// Check returns an error unless every text of s has its form, and is therefore safe to print.
func (s Subject) Check() error {
	const base32 = "abcdefghijklmnopqrstuvwxyz234567"
	switch {
	case len(s.Instance) != 32 || strings.Trim(s.Instance, base32) != "":
		return fmt.Errorf("%.40q is not the ID of an instance", s.Instance)
	case s.Name != "" && !stmt.IsLabel(s.Name):
		return fmt.Errorf("%.70q is not the name of an instance", s.Name)
	case s.Pack != "" && (len(s.Pack) > 128 || s.Pack[0] != 'b' || strings.Trim(s.Pack, base32) != ""):
		return fmt.Errorf("%.70q is not a CID", s.Pack)
	case !s.Source.IsKnown():
		return fmt.Errorf("the source %.20q is unknown", s.Source)
	}
	return nil
}

// Start returns From as a time in UTC.
func (r Receipt) Start() time.Time { return time.Unix(r.From, 0).UTC() }

// End returns To as a time in UTC.
func (r Receipt) End() time.Time { return time.Unix(r.To, 0).UTC() }

func (r Receipt) checkShape() error {
	switch {
	case r.Node.IsZero() || r.Owner.IsZero():
		return errors.New("it lacks a node or an owner")
	case r.Seq == 0 || r.Seq >= 1<<53 || (r.Seq == 1) != (r.Prev == stmt.ID{}):
		return fmt.Errorf("its number %d does not fit its link to the previous receipt", r.Seq)
	case r.From < 0 || r.To < r.From || r.To > stmt.MaxTime:
		return fmt.Errorf("its period from %d to %d is invalid", r.From, r.To)
	case len(r.Lines) > MaxLines:
		return fmt.Errorf("it has %d lines; at most %d are allowed", len(r.Lines), MaxLines)
	}
	for _, l := range r.Lines {
		if err := l.Check(); err != nil {
			return err
		}
	}
	return nil
}

// Signed is a receipt with a valid signature.
type Signed struct {
	Receipt
	ID  stmt.ID
	Raw []byte
}

// Sign signs r as the node with this key. It sets r.Node.
func Sign(key ed25519.PrivateKey, r Receipt) (Signed, error) {
	r.Node = stmt.KeyOf(key)
	if err := r.checkShape(); err != nil {
		return Signed{}, fmt.Errorf("sign a receipt: %w", err)
	}
	payload, err := stmt.Marshal(r)
	if err != nil {
		return Signed{}, fmt.Errorf("sign a receipt: %w", err)
	}
	signed := append([]byte(signatureDomain), payload...)
	return Signed{r, sha256.Sum256(signed), append(payload, ed25519.Sign(key, signed)...)}, nil
}

// Decode checks the size, the shape and the signature of a raw receipt. The caller must still check
// that it names the expected network, node and owner.
func Decode(raw []byte) (Signed, error) {
	end := len(raw) - ed25519.SignatureSize
	if end <= 0 || len(raw) > MaxBytes {
		return Signed{}, fmt.Errorf("%d bytes are not a receipt", len(raw))
	}
	var r Receipt
	if err := stmt.Unmarshal(raw[:end], &r); err != nil {
		return Signed{}, errors.New("its encoding is invalid")
	}
	if err := r.checkShape(); err != nil {
		return Signed{}, err
	}
	signed := append([]byte(signatureDomain), raw[:end]...)
	if !ed25519.Verify(r.Node[:], signed, raw[end:]) {
		return Signed{}, errors.New("its signature does not match")
	}
	return Signed{r, sha256.Sum256(signed), raw}, nil
}
