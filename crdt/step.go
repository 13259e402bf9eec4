package crdt

import (
	"crypto/ed25519"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// This file has the methods for callers that drive a State step by step, such as the simulator.

// ApplyVerified is [State.Apply] for a statement whose signature is already checked. Many States
// can share one check.
func (s *State) ApplyVerified(v stmt.Verified, now time.Time) (changed bool, err error) {
	st := v.Statement()
	if st == nil || st.Network != s.network {
		return false, fmt.Errorf("%w: not a statement of this network", stmt.ErrNetwork)
	}
	return s.applyTrusted(st, now)
}

// Transient reports whether an error of Apply only means that two replicas have different
// statements. A gossip message with such a statement is still valid.
func Transient(err error) bool { return transient(err) }

// Held returns all stored statements in dependency order. Do not modify the byte slices.
func (s *State) Held() [][]byte { return s.currentIndex().rawStatements() }

// Fingerprint is equal for two States of one network exactly if they store the same statements,
// barring hash collisions. Pending statements do not count.
func (s *State) Fingerprint() stmt.ID { return s.ids.sum }

// Converse runs one anti-entropy session over rw, as initiator or responder. It passes the peer's
// statements to got, and does not change s. again reports that another session would bring more.
// Reads from rw must block until the peer has written.
func (s *State) Converse(rw io.ReadWriter, initiator bool, got func(raws [][]byte) error) (again bool, err error) {
	c := &Session{Conn: rw, idx: s.currentIndex(), Apply: got, BeforeFrame: func(int) {}}
	if initiator {
		return c.Initiate()
	}
	return false, c.Respond()
}

// NewAuthorFrom is [NewAuthor] with the randomness, for its device and actor,
// handed in. Whoever draws the same twice for one owner equivocates.
func NewAuthorFrom(key ed25519.PrivateKey, network stmt.NetworkID, raws [][]byte, random io.Reader) (*Author, error) {
	return newAuthor(key, stmt.KeyOf(key), network, raws, random)
}

// Holds reports whether s stores the statement.
func (s *State) Holds(id stmt.ID) bool {
	return s.ids.has(id)
}
