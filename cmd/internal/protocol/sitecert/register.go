// Package sitecert reads a certificate that an owner brings for a domain, and keeps it in two of the owner's sealed
// registers: one has the host, the certificate and its key, and the next has the issuers.
//
// Guarantee: only the owner and the listed nodes can read the key. Not guaranteed: that any browser trusts the issuer.
package sitecert

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// MaxHosts is how many hosts of an owner can have a certificate. A removal counts too, because it must outlive every
// copy. The state has room for 49 more, which other machines may add at the same time.
const MaxHosts = 500

// slotOf depends only on the host, so that commands for different hosts never meet in a register.
func slotOf(host string) uint64 {
	sum := sha256.Sum256([]byte(host))
	return binary.BigEndian.Uint64(sum[:])>>2 | 1
}

// Find returns the first register of a host's certificate.
func Find(v *crdt.View, owner stmt.Key, host string) (r crdt.Sealed, exists bool) {
	r = v.SealedAt(owner, slotOf(host))
	return r, r.Name == host
}

// List returns all results of Find, by host.
func List(v *crdt.View, owner stmt.Key) map[string]crdt.Sealed {
	all, _ := v.SealedBy(owner)
	byHost := map[string]crdt.Sealed{}
	for _, r := range all {
		if r.Slot == slotOf(r.Name) {
			byHost[r.Name] = r
		}
	}
	return byHost
}

// HasRoom reports whether a host may get a certificate.
func HasRoom(v *crdt.View, owner stmt.Key, host string) bool {
	all, _ := v.SealedBy(owner)
	return len(all)/2 < MaxHosts || v.SealedAt(owner, slotOf(host)).Seq > 0
}

// CountChanges returns a number that grows with each change of an owner's registers.
func CountChanges(v *crdt.View, owner stmt.Key) (n uint64) {
	all, _ := v.SealedBy(owner)
	for _, r := range all {
		n += r.Seq
	}
	return n
}

// Clear returns the empty registers that replace those of a host.
func Clear(v *crdt.View, owner stmt.Key, host string) []crdt.Sealed {
	// A large step outranks a Share by a machine that has not learned of this change. Of two changes at once, the random
	// part lets the same one win both registers.
	slot := slotOf(host)
	seq := max(v.SealedAt(owner, slot).Seq, v.SealedAt(owner, slot+1).Seq) + 1000 + rand.Uint64N(1<<24)
	return []crdt.Sealed{{Slot: slot + 1, Seq: seq}, {Slot: slot, Seq: seq}}
}

// Seal is Clear, but fills the registers.
func Seal(v *crdt.View, owner stmt.Key, host string, c *tls.Certificate, nodes []stmt.Key) ([]crdt.Sealed, error) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return nil, err
	}
	frame, err := seal.New(key)
	if err != nil {
		return nil, err
	}
	both := Clear(v, owner, host)
	issuers, r := &both[0], &both[1]
	issuers.Public = slices.Concat(c.Certificate[1:]...)
	r.Name, r.Public, r.Expires, r.Sum = host, c.Leaf.Raw, min(c.Leaf.NotAfter.Unix(), stmt.MaxTime), frame.Sum()
	r.Box, r.Nodes, err = seal.Box(frame, owner, nodes)
	return both, err
}

// Share returns the successor of a result of Find, which other nodes can read. key is the owner's.
func Share(r crdt.Sealed, key ed25519.PrivateKey, nodes []stmt.Key) (crdt.Sealed, error) {
	frame, err := seal.Open(key, r.Box, r.Sum)
	r.Seq++
	if err == nil {
		r.Box, r.Nodes, err = seal.Box(frame, r.Owner, nodes)
	}
	return r, err
}

// IsDue reports whether a result of Find is in its last two weeks, and in the last quarter of its life.
func IsDue(r crdt.Sealed, now time.Time) bool {
	left := time.Unix(r.Expires, 0).Sub(now)
	if left > 14*24*time.Hour {
		return false
	}
	leaf, err := x509.ParseCertificate(r.Public)
	return err != nil || left < leaf.NotAfter.Sub(leaf.NotBefore)/4
}

// Open decrypts a result of Find, and checks it as Parse does.
func Open(v *crdt.View, r crdt.Sealed, key ed25519.PrivateKey) (*tls.Certificate, error) {
	frame, err := seal.Open(key, r.Box, r.Sum)
	if err != nil {
		return nil, err
	}
	return assemble(r.Name, [][]byte{frame.Value(), r.Public, v.SealedAt(r.Owner, r.Slot+1).Public})
}
