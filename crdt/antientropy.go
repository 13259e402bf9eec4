package crdt

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// In an anti-entropy session, two replicas compare their statements and exchange the missing ones.
// docs/reference/wire.md specifies the protocol. A session only reads and writes a byte stream. It may break
// at any point: the statements that arrived stay, and the next session continues from there.

// Limits of one session.
const (
	maxAEFrame     = 64 << 10
	maxAEBits      = 10      // subject bits of the first level: 1024 buckets of 8 bytes
	maxAESub       = 1 << 17 // buckets of the second level: 1 MiB of digests
	maxSubBits     = 17      // subject bits of the second level
	maxAEEntries   = 1 << 15 // entries listed, requested or sent
	maxAESnapshot  = 1 << 20 // statements in a snapshot
	aeBucketTarget = 4       // intended entries per bucket of the second level
	aeBatch        = 48 << 10
	// An initiator requests a snapshot if the peer has snapshotFactor times as many entries.
	snapshotFactor = 16
)

// ErrProtocol is wrapped by every session error that the peer caused.
var ErrProtocol = errors.New("crdt: anti-entropy: peer broke the protocol")

// aeFrame is any message of the protocol. The numbers are the steps that use a field.
type aeFrame struct {
	Count    int       `cbor:"n,omitempty"` // 1: number of the sender's entries
	Digest   []byte    `cbor:"h,omitempty"` // 1: digest of all entries
	Snapshot bool      `cbor:"s,omitempty"` // 2: the initiator asks for everything
	Bits     int       `cbor:"k,omitempty"` // 2: subject bits of the first level; 4: of the second
	Buckets  []byte    `cbor:"b,omitempty"` // 2, 4: 8 bytes of digest per bucket
	Differ   []byte    `cbor:"d,omitempty"` // 3, 5: bitmap of buckets that differ
	Entries  []entry   `cbor:"e,omitempty"` // 5: the responder's entries in those buckets
	Cut      bool      `cbor:"c,omitempty"` // 5, last frame: entries after the last subject are left out
	Raws     [][]byte  `cbor:"r,omitempty"` // 6, 7: statements
	Want     []shortID `cbor:"w,omitempty"` // 6: the statements that the initiator requests
	More     bool      `cbor:"m,omitempty"` // 4 to 7: further frames of this step follow
}

// Session is one side of an anti-entropy session.
type Session struct {
	Conn io.ReadWriter
	idx  *index
	// Apply merges the peer's statements. An error ends the session.
	Apply func(raws [][]byte) error
	// BeforeFrame receives BytesMoved before each frame, so that it can set deadlines.
	BeforeFrame func(moved int)

	BytesMoved     int // in both directions
	Sent, Received int // statements
	News           int // statements that changed the state; Apply counts them
}

func (s *Session) sendFrame(f aeFrame) error {
	s.BeforeFrame(s.BytesMoved)
	b, err := stmt.Marshal(f)
	if err != nil {
		return err
	}
	if len(b) > maxAEFrame {
		return fmt.Errorf("anti-entropy frame of %d bytes", len(b))
	}
	_, err = s.Conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	s.BytesMoved += len(b)
	return err
}

func (s *Session) receiveFrame() (aeFrame, error) {
	s.BeforeFrame(s.BytesMoved)
	var h [4]byte
	if _, err := io.ReadFull(s.Conn, h[:]); err != nil {
		return aeFrame{}, err
	}
	n := binary.BigEndian.Uint32(h[:])
	if n == 0 || n > maxAEFrame {
		return aeFrame{}, fmt.Errorf("%w: frame of %d bytes", ErrProtocol, n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(s.Conn, b); err != nil {
		return aeFrame{}, err
	}
	s.BytesMoved += len(b)
	return decodeAEFrame(b)
}

func decodeAEFrame(b []byte) (aeFrame, error) {
	var f aeFrame
	if len(b) == 0 || b[0]>>5 != 5 {
		return f, fmt.Errorf("%w: frame is not a map", ErrProtocol)
	}
	if err := stmt.Unmarshal(b, &f); err != nil {
		return f, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return f, nil
}

// Initiate runs the side that opened the stream. again reports that the session reached a limit, so
// another session would find more.
func (s *Session) Initiate() (again bool, err error) {
	mine := s.idx.totalDigest()
	if err := s.sendFrame(aeFrame{Count: len(s.idx.items), Digest: mine[:]}); err != nil {
		return false, err
	}
	theirs, err := s.receiveFrame()
	if err != nil || string(theirs.Digest) == string(mine[:]) {
		return false, err
	}
	if theirs.Count/snapshotFactor >= len(s.idx.items) && theirs.Count >= snapshotFactor {
		return s.fetchSnapshot()
	}
	l := bucketLevels{k: firstLevelBits(max(len(s.idx.items), theirs.Count))}
	if err := s.sendBuckets(max(len(s.idx.items), theirs.Count), &l); err != nil {
		return false, err
	}
	entries, cut, err := s.receiveEntries(&l)
	if err != nil {
		return false, err
	}
	give, want, come, over := s.diffEntries(&l, entries, cut)
	if err := s.sendStatements(give, want); err != nil {
		return false, err
	}
	if err := s.receiveStatements(come+1, nil, s.Apply); err != nil {
		return false, err
	}
	return cut || over, nil
}

// Respond runs the side that accepted the stream.
func (s *Session) Respond() error {
	theirs, err := s.receiveFrame()
	if err != nil {
		return err
	}
	mine := s.idx.totalDigest()
	if err := s.sendFrame(aeFrame{Count: len(s.idx.items), Digest: mine[:]}); err != nil {
		return err
	}
	if string(theirs.Digest) == string(mine[:]) {
		return nil
	}
	f, err := s.receiveFrame()
	if err != nil {
		return err
	}
	if f.Snapshot {
		return s.sendSnapshot()
	}
	l, err := s.receiveBuckets(f)
	if err != nil {
		return err
	}
	if err := s.sendEntries(l); err != nil {
		return err
	}
	var want []shortID
	if err := s.receiveStatements(3*maxAEEntries, &want, s.Apply); err != nil {
		return err
	}
	var give []indexItem
	for _, id := range want {
		if i, ok := s.idx.byID[id]; ok {
			give = append(give, s.idx.items[i])
		}
	}
	return s.sendStatements(give, nil)
}

// fetchSnapshot requests all statements, which costs less than listing the missing ones. If the
// session breaks, the next one compares and fetches only the rest.
func (s *Session) fetchSnapshot() (again bool, err error) {
	if err := s.sendFrame(aeFrame{Snapshot: true}); err != nil {
		return false, err
	}
	got := map[string]bool{}
	for _, it := range s.idx.items { // few: see snapshotFactor
		for _, raw := range it.raws {
			got[string(raw)] = false
		}
	}
	err = s.receiveStatements(maxAESnapshot, nil, func(raws [][]byte) error {
		for _, raw := range raws {
			if _, mine := got[string(raw)]; mine {
				got[string(raw)] = true
			}
		}
		return s.Apply(raws)
	})
	if err != nil {
		return false, err
	}
	give := slices.DeleteFunc(slices.Clone(s.idx.items), func(it indexItem) bool {
		return !slices.ContainsFunc(it.raws, func(raw []byte) bool { return !got[string(raw)] })
	})
	return false, s.sendStatements(give[:min(len(give), maxAEEntries)], nil)
}

func (s *Session) sendSnapshot() error {
	if err := s.sendStatements(slices.Clone(s.idx.items), nil); err != nil {
		return err
	}
	return s.receiveStatements(3*maxAEEntries, nil, s.Apply)
}

// sendStatements sends statements in dependency order, then the wanted IDs, and ends the step.
func (s *Session) sendStatements(items []indexItem, want []shortID) error {
	sortForSending(items)
	var f aeFrame
	size := 0
	flush := func() error {
		f.More = true
		err := s.sendFrame(f)
		f, size = aeFrame{}, 0
		return err
	}
	for _, it := range items {
		for _, raw := range it.raws {
			if size+len(raw)+4 > aeBatch {
				if err := flush(); err != nil {
					return err
				}
			}
			f.Raws = append(f.Raws, raw)
			size += len(raw) + 4
			s.Sent++
		}
	}
	if len(f.Raws) > 0 {
		if err := flush(); err != nil {
			return err
		}
	}
	const perFrame = 3000 // IDs, 17 bytes each
	for len(want) > perFrame {
		f.Want = want[:perFrame]
		if err := flush(); err != nil {
			return err
		}
		want = want[perFrame:]
	}
	f.Want = want
	return s.sendFrame(f)
}

// receiveStatements applies statements until the step ends. It collects the IDs that the peer
// requests in want, which is nil in steps that allow no requests.
func (s *Session) receiveStatements(limit int, want *[]shortID, apply func(raws [][]byte) error) error {
	for {
		f, err := s.receiveFrame()
		if err != nil {
			return err
		}
		s.Received += len(f.Raws)
		if s.Received > limit || (f.More && len(f.Raws)+len(f.Want) == 0) {
			return fmt.Errorf("%w: too many frames", ErrProtocol)
		}
		if want == nil && len(f.Want) > 0 {
			return fmt.Errorf("%w: request in a step that allows none", ErrProtocol)
		}
		if len(f.Raws) > 0 {
			if err := apply(f.Raws); err != nil {
				return err
			}
		}
		if want != nil {
			*want = append(*want, f.Want...)
			if len(*want) > maxAEEntries {
				return fmt.Errorf("%w: too many requests", ErrProtocol)
			}
		}
		if !f.More {
			return nil
		}
	}
}

// CompareKinds sorts statement kinds roughly into dependency order.
func CompareKinds(a, b stmt.Kind) int { return cmp.Compare(kindRank(a), kindRank(b)) }

func kindRank(k stmt.Kind) int {
	switch k {
	case stmt.KindMember:
		return rankMember
	case stmt.KindBase, stmt.KindVouch, stmt.KindPublish, stmt.KindSealed:
		return rankBase
	case stmt.KindOwner:
		return rankOwner
	case stmt.KindSpec:
		return rankSpec
	case stmt.KindSecret, stmt.KindRecord:
		return rankSecret
	case stmt.KindNode:
		return rankNode
	}
	return rankClaim
}

// SentRegisters records the statement that a peer has sent for each register in one session. An
// honest peer stores, and therefore sends, only one.
type SentRegisters map[shortID]stmt.ID

// CheckUnique returns ErrProtocol if raws has a second statement for a register.
func (sent SentRegisters) CheckUnique(raws [][]byte, network stmt.NetworkID) error {
	for _, raw := range raws {
		st, err := stmt.Peek(raw, network)
		if err != nil {
			continue // merging has reported it
		}
		k, ok := registerName(st)
		if old, have := sent[k]; ok && have && old != st.ID {
			return fmt.Errorf("%w: two statements for one %s register of %s", ErrProtocol, st.Kind, st.Author)
		}
		if ok {
			sent[k] = st.ID
		}
	}
	return nil
}

// registerName returns a hash that identifies st's register, or false if st is not a register.
func registerName(st *stmt.Statement) (k shortID, ok bool) {
	h := sha256.New()
	h.Write([]byte(st.Kind + "\x00"))
	h.Write(st.Author[:])
	switch st.Kind {
	case stmt.KindNode:
	case stmt.KindClaim:
		b, err := decodeClaim(st)
		if err != nil {
			return k, false
		}
		h.Write(b.Instance[:])
		h.Write(b.Owner[:])
		h.Write([]byte{byte(b.Slot)})
	case stmt.KindSecret:
		b, err := decodeSecret(st)
		if err != nil {
			return k, false
		}
		id := b.instanceID(st.Author)
		h.Write(id[:])
		h.Write([]byte(b.Name))
	case stmt.KindBase:
		var b stmt.BaseBody
		if stmt.Unmarshal(st.Body, &b) != nil {
			return k, false
		}
		h.Write([]byte(b.Name))
	case stmt.KindVouch:
		v, err := decodeVouch(st)
		if err != nil {
			return k, false
		}
		h.Write(v.Node[:])
	case stmt.KindPublish:
		p, err := decodePublication(st)
		if err != nil {
			return k, false
		}
		h.Write([]byte{byte(p.Slot)})
	case stmt.KindSealed:
		w, err := decodeSealed(st)
		if err != nil {
			return k, false
		}
		h.Write(binary.BigEndian.AppendUint64(nil, w.Slot))
	default:
		return k, false
	}
	return shortID(h.Sum(nil)[:len(k)]), true
}
