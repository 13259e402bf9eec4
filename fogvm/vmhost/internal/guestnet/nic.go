package guestnet

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// On a NIC's socket, QEMU puts the length of each Ethernet frame before the frame.
const lengthPrefix = 4

const mtu = guestwire.MTU

// maxNICFrame is more than any frame that QEMU sends.
const maxNICFrame = 128 << 10

// nicWriteBuffer lets the stack write a burst while QEMU is busy. Linux cuts it to net.core.wmem_max.
const nicWriteBuffer = 1 << 20

// splitHeaders takes a packet, and moves its headers into a view of their own. The stack copies the
// view with the headers when it shares a packet, which it does with every TCP segment.
func splitHeaders(packet *buffer.View) buffer.Buffer {
	const headers = 128 // of IP and TCP, with all options
	if packet.Size() <= 8*headers {
		return buffer.MakeWithView(packet)
	}
	split := buffer.MakeWithData(packet.AsSlice()[:headers])
	packet.TrimFront(headers)
	rest := buffer.MakeWithView(packet)
	split.Merge(&rest)
	return split
}

// frameWriter writes the stack's frames to the NIC, with QEMU's length prefix. It drops frames
// while no NIC is attached.
type frameWriter struct {
	mu      sync.Mutex
	nic     io.Writer
	prefix  [lengthPrefix]byte
	parts   [][]byte    // of one frame; kept for its capacity
	writing net.Buffers // a field, so that it is not allocated for each frame

	received frameCounter // by the guest
}

func (w *frameWriter) setNIC(nic io.Writer) {
	w.mu.Lock()
	w.nic = nic
	w.mu.Unlock()
}

// DeliverNetworkPacket is called by the stack with a whole frame, which it writes without a copy.
func (w *frameWriter) DeliverNetworkPacket(_ tcpip.NetworkProtocolNumber, pkt *stack.PacketBuffer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	binary.BigEndian.PutUint32(w.prefix[:], uint32(pkt.Size()))
	w.parts = append(w.parts[:0], w.prefix[:])
	views, unused := pkt.AsViewList() // the unused bytes are room for more headers
	for v := views.Front(); v != nil; v = v.Next() {
		skip := min(unused, v.Size())
		unused -= skip
		if skip < v.Size() {
			w.parts = append(w.parts, v.AsSlice()[skip:])
		}
	}
	w.writeParts(pkt.Size(), 1)
}

// sendFrames expects so many frames, each with its length prefix.
func (w *frameWriter) sendFrames(frames []byte, count int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.parts = append(w.parts[:0], frames)
	w.writeParts(len(frames)-count*lengthPrefix, count)
}

// writeParts needs mu.
func (w *frameWriter) writeParts(size, frames int) {
	if w.nic == nil {
		return
	}
	w.writing = w.parts
	if _, err := w.writing.WriteTo(w.nic); err != nil {
		w.nic = nil // the reading side reports the error
		return
	}
	w.received.add(size, frames)
}

// filteredNIC reads QEMU's frames and drops those that a hostile guest could use against the host:
// malformed frames, and frames to special addresses. The forwarder checks all other destinations.
type filteredNIC struct {
	net.Conn
	// intercept, if not nil, sees each allowed frame first, and reports whether it has handled it.
	intercept func(frame []byte) bool

	r     *bufio.Reader
	ahead int // the most bytes that r may fetch at once
}

// One read fetches many small frames. After a large frame it fetches little, so that most of the next one goes
// straight into the stack's buffer.
const (
	smallFrame   = 2 << 10
	nicReadAhead = 64 << 10
)

func (f *filteredNIC) Read(p []byte) (int, error) { return f.Conn.Read(p[:min(len(p), f.ahead)]) }

// nextFrame returns the next frame for the stack. The caller must release it.
func (f *filteredNIC) nextFrame() (*buffer.View, error) {
	if f.r == nil {
		f.r, f.ahead = bufio.NewReaderSize(f, nicReadAhead), nicReadAhead
	}
	for {
		prefix, err := takeBytes(f.r, lengthPrefix)
		if err != nil {
			return nil, err
		}
		n := binary.BigEndian.Uint32(prefix)
		if n > maxNICFrame {
			return nil, fmt.Errorf("NIC frame of %d bytes", n)
		}
		if frame, err := f.readFrame(int(n)); frame != nil || err != nil {
			return frame, err
		}
	}
}

// readFrame returns nil for a frame that is not for the stack.
func (f *filteredNIC) readFrame(n int) (*buffer.View, error) {
	f.ahead = nicReadAhead
	if n <= smallFrame {
		frame, err := takeBytes(f.r, n)
		if err != nil || !f.isForStack(frame) {
			return nil, err
		}
		return buffer.NewViewWithData(frame), nil
	}
	f.ahead = 4 * smallFrame
	view := buffer.NewViewSize(n)
	frame := view.AsSlice()
	start, err := takeBytes(f.r, min(n, f.r.Buffered()))
	if err == nil {
		_, err = io.ReadFull(f.Conn, frame[copy(frame, start):])
	}
	if err != nil || !f.isForStack(frame) {
		view.Release()
		return nil, err
	}
	return view, nil
}

func (f *filteredNIC) isForStack(frame []byte) bool {
	return frameAllowed(frame) && (f.intercept == nil || !f.intercept(frame))
}

// takeBytes reads without a copy. The bytes are valid until r next fills its buffer.
func takeBytes(r *bufio.Reader, n int) ([]byte, error) {
	b, err := r.Peek(n)
	if err == nil {
		_, err = r.Discard(n)
	}
	return b[:len(b):len(b)], err
}

var guestMAC = [6]byte(mustParseMAC(GuestMAC))

func mustParseMAC(text string) net.HardwareAddr {
	a, err := net.ParseMAC(text)
	if err != nil {
		panic(err)
	}
	return a
}

// frameAllowed checks one Ethernet frame from the guest. It allows only ARP and IP, and only the
// guest's own source addresses, because the stack would remember every other address that it sees.
func frameAllowed(frame []byte) bool {
	const ethernet, ipv4Header, arp = 14, 20, 28
	if len(frame) < ethernet || len(frame) > ethernet+mtu || [6]byte(frame[6:12]) != guestMAC {
		return false
	}
	switch binary.BigEndian.Uint16(frame[12:]) {
	case 0x0806:
		return len(frame) >= ethernet+arp
	case 0x86dd:
		return isAllowedIPv6(frame[ethernet:])
	case 0x0800:
		packet := frame[ethernet:]
		if len(packet) < ipv4Header || packet[0]>>4 != 4 {
			return false
		}
		return sourceAllowed(netip.AddrFrom4([4]byte(packet[12:16]))) && destinationAllowed(netip.AddrFrom4([4]byte(packet[16:20])))
	}
	return false
}

// sourceAllowed accepts the guest's address, and the unspecified address for DHCP.
func sourceAllowed(a netip.Addr) bool { return a == guestAddress || a.IsUnspecified() }

var guestAddress = netip.MustParseAddr(guestwire.Address)

func destinationAllowed(a netip.Addr) bool {
	return !a.IsLoopback() && a.As4()[0] != 0 &&
		(a.As4()[0] < 224 || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}))
}
