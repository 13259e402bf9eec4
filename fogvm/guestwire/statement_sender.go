package guestwire

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"slices"
)

// Name identifies a statement between a host and its guest: the SHA-256 of its bytes.
type Name [sha256.Size]byte

// NameOf returns the hash of a statement.
func NameOf(raw []byte) Name { return sha256.Sum256(raw) }

// Compare orders names bytewise.
func (n Name) Compare(o Name) int { return bytes.Compare(n[:], o[:]) }

// Sum returns the SHA-256 of all hashes in a set, in ascending order.
func Sum[V any](names map[Name]V) Name {
	h := sha256.New()
	for _, n := range slices.SortedFunc(maps.Keys(names), Name.Compare) {
		h.Write(n[:])
	}
	return Name(h.Sum(nil))
}

// MarshalText implements encoding.TextMarshaler.
func (n Name) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, n[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *Name) UnmarshalText(text []byte) error {
	if len(text) != hex.EncodedLen(len(n)) {
		return fmt.Errorf("%w: invalid statement hash of %d bytes", ErrFrame, len(text))
	}
	if _, err := hex.Decode(n[:], text); err != nil {
		return fmt.Errorf("%w: statement hash: %w", ErrFrame, err)
	}
	return nil
}

// HashedStatement is a statement with its hash.
type HashedStatement struct {
	Name Name
	Raw  []byte
}

// HashStatements pairs each statement with its hash.
func HashStatements(raws [][]byte) []HashedStatement {
	out := make([]HashedStatement, len(raws))
	for i, raw := range raws {
		out[i] = HashedStatement{NameOf(raw), raw}
	}
	return out
}

// StatementSender sends rounds of statements to a guest over one stream. The first round has the full set.
// Later rounds have only the changes, as long as the guest acknowledges the set that was sent.
// Every round repeats the statements that the guest did not store. The zero value is ready; use one
// per stream.
type StatementSender struct {
	acknowledged map[Name]bool // the set that the guest has acknowledged; nil: send everything
	resend       map[Name]bool // the statements to send again
}

// Round sends one round and reads the guest's report. all is the current set, in an order in which
// the guest can apply it. That order is required in every round, not only in the first.
func (t *StatementSender) Round(rw io.ReadWriter, all []HashedStatement) (MeshReport, error) {
	before, again := t.acknowledged, t.resend
	t.acknowledged, t.resend = nil, nil
	now := make(map[Name]bool, len(all))
	var news [][]byte
	for _, s := range all {
		now[s.Name] = true
		if before == nil || !before[s.Name] || again[s.Name] {
			news = append(news, s.Raw)
		}
	}
	var gone []Name
	for _, n := range slices.SortedFunc(maps.Keys(before), Name.Compare) {
		if !now[n] {
			gone = append(gone, n)
		}
	}
	for part := range slices.Chunk(news, MaxNews) {
		if err := WriteNews(rw, News{Statements: part}); err != nil {
			return MeshReport{}, err
		}
	}
	for part := range slices.Chunk(gone, MaxGone) {
		if err := WriteNews(rw, News{Gone: part}); err != nil {
			return MeshReport{}, err
		}
	}
	if err := WriteNews(rw, News{End: true, Since: before != nil}); err != nil {
		return MeshReport{}, err
	}
	m, err := ReadMeshReport(rw)
	if err != nil || m.All || m.Sum != Sum(now) {
		return m, err
	}
	t.acknowledged, t.resend = now, make(map[Name]bool, len(m.Again))
	for _, n := range m.Again {
		t.resend[n] = true
	}
	return m, nil
}
