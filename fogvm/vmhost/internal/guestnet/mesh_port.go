package guestnet

import (
	"bufio"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// MeshPort carries the datagrams of a guest's WireGuard. They are untrusted; only their size is
// checked. Only one goroutine at a time may call Receive or ReceiveAll; the other methods are safe for
// concurrent use.
type MeshPort struct {
	conn  net.Conn
	r     *bufio.Reader
	batch [][]byte // of ReceiveAll

	mu  sync.Mutex
	buf []byte
}

// MeshLocation is the real address of one of the guest's peers, identified by its WireGuard key.
type MeshLocation struct {
	Key [32]byte
	At  netip.AddrPort
	// Large allows large datagrams to At.
	Large bool
}

// Kinds of frames between formd and a shim. The kind follows a uint16 length of the rest.
const (
	meshFrameDatagram  = 1 // an address, then the datagram
	meshFrameLocations = 2 // pairs of key and address; the complete list
	meshFrameFlagged   = 3 // the same, with a byte after each pair: 1 for MeshLocation.Large
)

const (
	meshAddressSize  = 18 // an IPv6 or IPv4-mapped address, and a port
	meshLocationSize = 32 + meshAddressSize
	maxMeshFrame     = 1 + guestwire.MaxLocations*(meshLocationSize+1)
)

var locationSizes = map[byte]int{meshFrameLocations: meshLocationSize, meshFrameFlagged: meshLocationSize + 1}

var errMeshFrame = errors.New("invalid mesh frame")

// NewMeshPort wraps either end of the connection. Fake VMs use it for the guest's end.
func NewMeshPort(c net.Conn) *MeshPort { return &MeshPort{conn: c, r: bufio.NewReaderSize(c, 64<<10)} }

// Close closes the port. The guest's WireGuard keeps running, but its datagrams are lost.
func (p *MeshPort) Close() error { return p.conn.Close() }

// Send writes a datagram, and blocks until the other side accepts it. It drops a datagram that is
// larger than maxDatagram.
func (p *MeshPort) Send(b []byte, addr netip.AddrPort) error {
	if len(b) > maxDatagram {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.buf = appendDatagram(p.buf[:0], b, addr)
	return p.writeFrames(p.buf)
}

func appendDatagram(frames, b []byte, addr netip.AddrPort) []byte {
	frames = binary.BigEndian.AppendUint16(frames, uint16(1+meshAddressSize+len(b)))
	return append(appendMeshAddress(append(frames, meshFrameDatagram), addr), b...)
}

func (p *MeshPort) sendFrames(frames []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writeFrames(frames)
}

// Locate sends all known addresses of the guest's peers.
func (p *MeshPort) Locate(where []MeshLocation) error {
	where = where[:min(len(where), guestwire.MaxLocations)]
	p.mu.Lock()
	defer p.mu.Unlock()
	kind := kindOfLocations(where)
	p.buf = append(binary.BigEndian.AppendUint16(p.buf[:0], uint16(1+len(where)*locationSizes[kind])), kind)
	for _, l := range where {
		p.buf = appendMeshAddress(append(p.buf, l.Key[:]...), l.At)
		if l.Large {
			p.buf = append(p.buf, 1)
		} else if kind == meshFrameFlagged {
			p.buf = append(p.buf, 0)
		}
	}
	return p.writeFrames(p.buf)
}

func kindOfLocations(where []MeshLocation) byte {
	if slices.ContainsFunc(where, func(l MeshLocation) bool { return l.Large }) {
		return meshFrameFlagged
	}
	return meshFrameLocations
}

func (p *MeshPort) writeFrames(frames []byte) error {
	if _, err := p.conn.Write(frames); err != nil {
		return fmt.Errorf("mesh port: %w", err)
	}
	return nil
}

// Receive returns the next datagram and the address of its remote end. b is valid until the next
// call. Any error is final.
func (p *MeshPort) Receive() (b []byte, addr netip.AddrPort, err error) {
	for {
		b, addr, _, err := readMeshFrame(p.r)
		if err != nil || addr.IsValid() {
			return b, addr, err
		}
	}
}

// ReceiveAll is Receive with the next datagrams too, if they have the same address and have arrived already.
func (p *MeshPort) ReceiveAll() (all [][]byte, addr netip.AddrPort, err error) {
	b, addr, err := p.Receive()
	if err != nil {
		return nil, addr, err
	}
	all, err = p.withFollowing(b, addr)
	return all, addr, err
}

func (p *MeshPort) withFollowing(b []byte, addr netip.AddrPort) (_ [][]byte, err error) {
	for p.batch = append(p.batch[:0], b); p.hasDatagramOf(addr); p.batch = append(p.batch, b) {
		if b, _, _, err = readMeshFrame(p.r); err != nil {
			return nil, err
		}
	}
	return p.batch, nil
}

func (p *MeshPort) hasDatagramOf(addr netip.AddrPort) bool {
	next, _ := p.r.Peek(p.r.Buffered()) // cannot fail
	return len(next) >= 3+meshAddressSize && len(next) >= 2+int(binary.BigEndian.Uint16(next)) &&
		next[2] == meshFrameDatagram && meshAddressOf(next[3:]) == addr
}

// readMeshFrame reads a frame: a datagram, when addr is valid, or locations. b is a part of r's buffer.
func readMeshFrame(r *bufio.Reader) (b []byte, addr netip.AddrPort, where []MeshLocation, err error) {
	size, err := takeBytes(r, 2)
	if err != nil {
		return nil, addr, nil, err
	}
	n := int(binary.BigEndian.Uint16(size))
	if n < 1 || n > maxMeshFrame {
		return nil, addr, nil, fmt.Errorf("%w: %d bytes", errMeshFrame, n)
	}
	frame, err := takeBytes(r, n)
	if err != nil {
		return nil, addr, nil, fmt.Errorf("%w: %w", errMeshFrame, err)
	}
	kind, rest := frame[0], frame[1:]
	switch {
	case kind == meshFrameDatagram && len(rest) >= meshAddressSize && len(rest) <= meshAddressSize+maxLargeDatagram:
		if addr = meshAddressOf(rest); !addr.IsValid() || addr.Port() == 0 {
			return nil, netip.AddrPort{}, nil, fmt.Errorf("%w: no address", errMeshFrame)
		}
		return rest[meshAddressSize:], addr, nil, nil
	case locationSizes[kind] > 0 && len(rest)%locationSizes[kind] == 0:
		for ; len(rest) > 0 && (kind == meshFrameLocations || rest[meshLocationSize] <= 1); rest = rest[locationSizes[kind]:] {
			where = append(where, MeshLocation{[32]byte(rest[:32]), meshAddressOf(rest[32:]), kind == meshFrameFlagged && rest[meshLocationSize] == 1})
		}
		if len(rest) == 0 && len(where) <= guestwire.MaxLocations && kind == kindOfLocations(where) {
			return nil, addr, where, nil
		}
	}
	return nil, addr, nil, fmt.Errorf("%w: kind %d, %d bytes", errMeshFrame, kind, n)
}

func appendMeshAddress(b []byte, a netip.AddrPort) []byte {
	ip := a.Addr().As16()
	return binary.BigEndian.AppendUint16(append(b, ip[:]...), a.Port())
}

func meshAddressOf(b []byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(b)).Unmap(), binary.BigEndian.Uint16(b[16:]))
}

// KeyText returns a WireGuard key in its usual form.
func KeyText(key [32]byte) string { return base64.StdEncoding.EncodeToString(key[:]) }
