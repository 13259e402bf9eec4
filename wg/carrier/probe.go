package carrier

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// A probe tests a path, and an echo answers it. Both have the format
//
//	0f ‖ kind ‖ receiver's session (8) ‖ number (8) ‖ observed address (18) ‖ MAC (16)
//
// and the same length, so echoes cannot amplify traffic. The address is zero in a probe, and the
// probe's source in an echo. The MAC is the first half of HMAC-SHA-256 under the receiver's key.
const (
	probeByte = 0x0f // WireGuard starts with 1 to 4; QUIC has 0x40 set
	probeSize = 2 + 8 + 8 + addrSize + macSize
	addrSize  = 16 + 2
	macSize   = 16
)

type probeKind byte

const (
	kindProbe probeKind = 1
	kindEcho  probeKind = 2
)

// probeSecret is sent to another host, which authenticates its probes with it.
type probeSecret struct {
	session uint64
	key     [32]byte
}

type probe struct {
	kind   probeKind
	number uint64
	seen   netip.AddrPort // set in echoes only
}

// isProbe reports whether b looks like a probe. No other protocol on the socket starts like one.
func isProbe(b []byte) bool { return len(b) == probeSize && b[0] == probeByte }

// sessionOf returns the receiver's session number in a probe.
func sessionOf(b []byte) uint64 { return binary.BigEndian.Uint64(b[2:]) }

// sealProbe encodes and authenticates p for the host that created s.
func (s probeSecret) sealProbe(p probe) []byte {
	b := append(make([]byte, 0, probeSize), probeByte, byte(p.kind))
	b = binary.BigEndian.AppendUint64(b, s.session)
	b = binary.BigEndian.AppendUint64(b, p.number)
	b = appendAddr(b, p.seen)
	return append(b, s.computeMAC(b)...)
}

var errForged = errors.New("carrier: the MAC is wrong")

// openProbe verifies and decodes a probe that was sealed with s.
func (s probeSecret) openProbe(b []byte) (probe, error) {
	if !isProbe(b) || sessionOf(b) != s.session {
		return probe{}, errors.New("carrier: not a probe for this session")
	}
	body := b[:probeSize-macSize]
	if !hmac.Equal(b[probeSize-macSize:], s.computeMAC(body)) {
		return probe{}, errForged
	}
	p := probe{kind: probeKind(b[1]), number: binary.BigEndian.Uint64(b[10:]), seen: readAddr(b[18:])}
	if p.kind != kindProbe && p.kind != kindEcho {
		return probe{}, fmt.Errorf("carrier: unknown probe kind %d", p.kind)
	}
	return p, nil
}

func (s probeSecret) computeMAC(b []byte) []byte {
	h := hmac.New(sha256.New, s.key[:])
	h.Write(b)
	return h.Sum(nil)[:macSize]
}

// appendAddr encodes an address as 16 bytes and a port, or as zeros if it is invalid.
func appendAddr(b []byte, a netip.AddrPort) []byte {
	if !a.IsValid() {
		return append(b, make([]byte, addrSize)...)
	}
	ip := a.Addr().As16()
	return binary.BigEndian.AppendUint16(append(b, ip[:]...), a.Port())
}

func readAddr(b []byte) netip.AddrPort {
	a := netip.AddrPortFrom(netip.AddrFrom16([16]byte(b)).Unmap(), binary.BigEndian.Uint16(b[16:]))
	if a.Port() == 0 || a.Addr().IsUnspecified() {
		return netip.AddrPort{}
	}
	return a
}
