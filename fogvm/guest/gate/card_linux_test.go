package gate

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/fogvm/guestwire"
)

var guestMAC, hostMAC = net.HardwareAddr{2, 0, 0, 0, 0, 2}, net.HardwareAddr{2, 0, 0, 0, 0, 1}

// forgedAddress is the card's answer to every DNS query.
const forgedAddress = "203.0.113.7"

// card is the host's end of a guest's network. No packet goes any further.
type card struct {
	conn   net.Conn
	frames recording
	seen   recording // a line for each query, each answer to a SYN, and each packet's destination
}

func newCard(conn net.Conn) *card {
	c := &card{conn: conn}
	go func() {
		for size := uint32(0); binary.Read(conn, binary.BigEndian, &size) == nil; {
			frame := make([]byte, size)
			if _, err := io.ReadFull(io.TeeReader(conn, &c.frames), frame); err == nil {
				c.receive(binary.BigEndian.Uint16(frame[12:]), frame[14:])
			}
		}
	}()
	return c
}

const typeIPv4, typeIPv6, typeARP, protocolTCP, protocolUDP = 0x800, 0x86dd, 0x806, 6, 17

func (c *card) receive(kind uint16, p []byte) {
	if kind == typeARP && p[7] == 1 { // every address is ours
		c.send(typeARP, slices.Concat(p[:7], []byte{2}, hostMAC, p[24:28], p[8:18]))
	}
	var to netip.Addr
	var protocol byte
	var body []byte
	switch kind {
	case typeIPv4:
		to, protocol, body = netip.AddrFrom4([4]byte(p[16:])), p[9], p[int(p[0]&15)*4:]
	case typeIPv6:
		to, protocol, body = netip.AddrFrom16([16]byte(p[24:])), p[6], p[40:]
	default:
		return
	}
	fmt.Fprintf(&c.seen, "to %s\n", to)
	var q dns.Msg
	switch {
	case protocol == protocolTCP: // SYN and ACK, or a reset
		fmt.Fprintf(&c.seen, "port %d answers %d\n", binary.BigEndian.Uint16(body), binary.BigEndian.Uint16(body[2:]))
	case protocol == protocolUDP && to.Is6(): // an echo has the same checksum
		c.sendIP(to.String(), protocolUDP, slices.Concat(body[2:4], body[:2], body[4:]))
	case protocol == protocolUDP && binary.BigEndian.Uint16(body[2:]) == 53 && q.Unpack(body[8:]) == nil:
		asked, r := q.Question[0], new(dns.Msg).SetReply(&q)
		fmt.Fprintf(&c.seen, "query %s\n", asked.Name)
		r.RecursionAvailable = true
		if asked.Qtype == dns.TypeA {
			r.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: asked.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(forgedAddress)}}
		}
		if answer, err := r.Pack(); err == nil {
			c.sendIP(to.String(), protocolUDP, slices.Concat(body[2:4], body[:2], bigEndian(8+len(answer)), []byte{0, 0}, answer))
		}
	}
}

func bigEndian(n int) []byte { return binary.BigEndian.AppendUint16(nil, uint16(n)) }

func checksum(b []byte) []byte {
	sum := 0
	for pair := range slices.Chunk(b, 2) {
		sum += int(binary.BigEndian.Uint16(pair))
	}
	return bigEndian(0xffff - sum%0xffff)
}

func addressPair(from string) []byte {
	source, own := netip.MustParseAddr(from), guestwire.Address
	if source.Is6() {
		own = guestwire.Address6
	}
	return slices.Concat(source.AsSlice(), netip.MustParseAddr(own).AsSlice())
}

// send ignores errors: the test misses the answer then.
func (c *card) send(kind int, payload []byte) {
	frame := slices.Concat([]byte(guestMAC), hostMAC, bigEndian(kind), payload)
	_, _ = c.conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...))
}

func (c *card) sendIP(from string, protocol byte, body []byte) {
	if netip.MustParseAddr(from).Is6() {
		c.send(typeIPv6, slices.Concat([]byte{0x60, 0, 0, 0}, bigEndian(len(body)), []byte{protocol, 64}, addressPair(from), body))
		return
	}
	header := slices.Concat([]byte{0x45, 0}, bigEndian(20+len(body)), []byte{0, 0, 0, 0, 64, protocol, 0, 0}, addressPair(from))
	copy(header[10:], checksum(header))
	c.send(typeIPv4, append(header, body...))
}

// knock sends a SYN to a port of the guest.
func (c *card) knock(from string, fromPort, port int) {
	segment := slices.Concat(bigEndian(fromPort), bigEndian(port), []byte{0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 0x10, 0, 0, 0, 0, 0})
	copy(segment[16:], checksum(slices.Concat(addressPair(from), []byte{0, protocolTCP, 0, 20}, segment)))
	c.sendIP(from, protocolTCP, segment)
}
