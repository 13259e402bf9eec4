package flowlog

import (
	"encoding/binary"
	"hash/crc32"
	"iter"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/internal/lists"
)

// summary is a Bloom filter of the addresses and ports of many flows.
type summary struct {
	Count   int    `json:"count"`             // of reports
	Private bool   `json:"private,omitempty"` // a source address was not public
	Bits    []byte `json:"bits"`              // a power of two of them
}

const (
	maxSummary, minSummary = 64 << 10, 32 // bytes
	bitsPerKey             = 4
)

// Kinds of keys in a summary.
const (
	keyDestination = iota + 1 // with port 0 for any port
	keySourceAddress
	keySourcePort
)

func newSummary() *summary { return &summary{Bits: make([]byte, maxSummary)} }

func (s *summary) isValid() bool { return bits.OnesCount(uint(len(s.Bits))) == 1 }

func (s *summary) add(f Flow) {
	s.Count++
	s.Private = s.Private || isBehindNAT(f.From.Addr())
	for _, key := range []uint64{
		keyOf(keyDestination, f.To.Addr(), f.To.Port()), keyOf(keyDestination, f.To.Addr(), 0),
		keyOf(keySourceAddress, f.From.Addr(), 0), keyOf(keySourcePort, netip.IPv4Unspecified(), f.From.Port()),
	} {
		for bit := range s.bitsOf(key) {
			s.Bits[bit/8] |= 1 << (bit % 8)
		}
	}
}

func (s *summary) mayHave(kind uint64, address netip.Addr, port uint16) bool {
	for bit := range s.bitsOf(keyOf(kind, address, port)) {
		if s.Bits[bit/8]&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}

func keyOf(kind uint64, address netip.Addr, port uint16) uint64 {
	if address.Is6() {
		return kind<<48 | uint64(crc32.ChecksumIEEE(address.AsSlice()))<<16 | uint64(port)
	}
	four := address.As4()
	return kind<<48 | uint64(binary.BigEndian.Uint32(four[:]))<<16 | uint64(port)
}

// bitsOf yields the first outputs of SplitMix64 with key as its seed.
func (s *summary) bitsOf(key uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for range bitsPerKey {
			key += 0x9e3779b97f4a7c15
			z := (key ^ key>>30) * 0xbf58476d1ce4e5b9
			z = (z ^ z>>27) * 0x94d049bb133111eb
			if !yield((z ^ z>>31) & uint64(8*len(s.Bits)-1)) {
				return
			}
		}
	}
}

// folded returns a copy that matches whatever s matches. It halves the bits until they fit in size
// bytes, and further while few are set.
func (s *summary) folded(size int) *summary {
	out := *s
	out.Bits = slices.Clone(s.Bits)
	for len(out.Bits) > minSummary {
		set := lists.Sum(out.Bits, bits.OnesCount8)
		if len(out.Bits) <= size && set > len(out.Bits)/2 { // a sixteenth of the bits
			break
		}
		half := len(out.Bits) / 2
		for i, b := range out.Bits[half:] {
			out.Bits[i] |= b
		}
		out.Bits = out.Bits[:half]
	}
	return &out
}

var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

// isBehindNAT reports whether others see another address than a.
func isBehindNAT(a netip.Addr) bool { return a.IsPrivate() || sharedAddresses.Contains(a) }
