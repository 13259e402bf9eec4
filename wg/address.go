package wg

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
)

// Candidates is the number of IPv4 addresses that an identity may claim, one after the other. In a
// simulation of 100,000 identities in 10.128.0.0/9, none needed more than three.
const Candidates = 16

// DefaultPrefix4 is the IPv4 prefix of a mesh that configures no other.
var DefaultPrefix4 = netip.MustParsePrefix("10.128.0.0/9")

// Limits on the length of an IPv4 prefix. The largest prefix is the size of 10.0.0.0/8. The
// smallest leaves room for a few networks of 256 addresses beside the reserved one.
const (
	minPrefixBits4 = 8
	maxPrefixBits4 = 22
)

// Space is the address space of one mesh. Its methods are pure.
type Space struct {
	network [32]byte
	prefix4 netip.Prefix
	prefix6 netip.Prefix
}

// NewSpace returns the address space of the network with the given ID. prefix4 must be /8 to /22;
// the zero Prefix means [DefaultPrefix4].
func NewSpace(network [32]byte, prefix4 netip.Prefix) (Space, error) {
	if prefix4 == (netip.Prefix{}) {
		prefix4 = DefaultPrefix4
	}
	switch {
	case !prefix4.Addr().Is4():
		return Space{}, fmt.Errorf("wg: %s is not an IPv4 prefix", prefix4)
	case prefix4 != prefix4.Masked():
		return Space{}, fmt.Errorf("wg: %s has host bits set; use %s", prefix4, prefix4.Masked())
	case prefix4.Bits() < minPrefixBits4 || prefix4.Bits() > maxPrefixBits4:
		return Space{}, fmt.Errorf("wg: prefix %s: want /%d to /%d", prefix4, minPrefixBits4, maxPrefixBits4)
	}
	s := Space{network: network, prefix4: prefix4}
	sum := s.domainHash("formation/formnet/1", nil)
	var a [16]byte
	a[0] = 0xfd
	copy(a[1:6], sum[:])
	s.prefix6 = netip.PrefixFrom(netip.AddrFrom16(a), 48)
	return s, nil
}

// Prefix6 returns the /48 of the mesh: fd, then 40 bits of a hash of the network ID. RFC 4193
// requires these bits to be random.
func (s Space) Prefix6() netip.Prefix { return s.prefix6 }

// Prefix4 returns the IPv4 prefix of the mesh.
func (s Space) Prefix4() netip.Prefix { return s.prefix4 }

// Contains reports whether a is in one of the mesh's prefixes.
func (s Space) Contains(a netip.Addr) bool { return s.prefix4.Contains(a) || s.Prefix6().Contains(a) }

// Address6 returns the IPv6 address of an identity. It contains 80 bits of a hash, so a million
// identities collide with a probability below 10⁻¹².
func (s Space) Address6(identity []byte) netip.Addr {
	a := s.Prefix6().Addr().As16()
	sum := s.domainHash("formation/formnet6/1", identity)
	copy(a[6:], sum[:])
	return netip.AddrFrom16(a)
}

// Candidate4 returns the i-th IPv4 address that an identity may claim, for i below [Candidates]. It
// never returns one of the first 256 addresses of the prefix, or one that ends in 0 or 255.
func (s Space) Candidate4(identity []byte, i int) netip.Addr {
	sum := s.domainHash("formation/formnet4/1", append(slices.Clone(identity), byte(i)))
	h := binary.BigEndian.Uint64(sum[:])
	nets := uint64(1)<<(24-s.prefix4.Bits()) - 1
	base := binary.BigEndian.Uint32(s.prefix4.Addr().AsSlice())
	at := base + uint32(1+h%nets)<<8 + uint32(1+h/nets%254)
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, at)))
}

// DNS4 returns the address of each node's local name server: .53 in the reserved first 256.
func (s Space) DNS4() netip.Addr {
	a := s.prefix4.Addr().As4()
	a[3] = 53
	return netip.AddrFrom4(a)
}

// MayClaim reports whether a is one of the identity's candidates.
func (s Space) MayClaim(a netip.Addr, identity []byte) bool {
	for i := range Candidates {
		if s.Candidate4(identity, i) == a {
			return true
		}
	}
	return false
}

// domainHash returns the SHA-256 of domain ‖ 00 ‖ network ‖ identity.
func (s Space) domainHash(domain string, identity []byte) [sha256.Size]byte {
	b := append([]byte(domain), 0)
	b = append(b, s.network[:]...)
	return sha256.Sum256(append(b, identity...))
}

// Claim is an identity's request for an IPv4 address.
type Claim struct {
	Address  netip.Addr
	Identity []byte
	// Admitted is the claimant's position in the order of admission; the lowest wins. The claimant
	// must not control it: one core can generate an identity that hashes to a given address in
	// minutes.
	Admitted uint64
}

// Resolve maps each claimed address to the index of the winning claim. Among the identities that
// may claim an address, the lowest Admitted wins, and the lowest hash breaks ties. The order of
// claims does not matter. A loser should claim its next candidate.
func (s Space) Resolve(claims []Claim) map[netip.Addr]int {
	won := make(map[netip.Addr]int, len(claims))
	for i, c := range claims {
		if !s.MayClaim(c.Address, c.Identity) {
			continue
		}
		if j, taken := won[c.Address]; !taken || s.winsOver(c, claims[j]) {
			won[c.Address] = i
		}
	}
	return won
}

func (s Space) winsOver(a, b Claim) bool {
	if c := cmp.Compare(a.Admitted, b.Admitted); c != 0 {
		return c < 0
	}
	x, y := s.domainHash("formation/formnet4/tie/1", a.Identity), s.domainHash("formation/formnet4/tie/1", b.Identity)
	return bytes.Compare(x[:], y[:]) < 0
}

// Choose returns the address that an identity should claim: the one that it has, unless that is
// taken, and otherwise its first free candidate. ok is false if all are taken. taken reports
// whether another identity has won an address, so a competing claim alone moves no address.
func (s Space) Choose(identity []byte, has netip.Addr, taken func(netip.Addr) bool) (a netip.Addr, ok bool) {
	if s.MayClaim(has, identity) && !taken(has) {
		return has, true
	}
	for i := range Candidates {
		if a := s.Candidate4(identity, i); !taken(a) {
			return a, true
		}
	}
	return netip.Addr{}, false
}
