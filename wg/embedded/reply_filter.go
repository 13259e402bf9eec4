package embedded

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/tun"
)

// ReplyFilter is a TUN device that lets peers reply but not start a conversation. Peers cannot open TCP
// connections to this machine. They can send UDP only to a port that has sent to them within
// [ReplyTimeout]. ICMP passes. Other protocols, fragments and packets with extension headers are
// dropped.
type ReplyFilter struct {
	tun.Device
	now func() time.Duration

	mu    sync.Mutex
	flows map[udpFlow]time.Duration // time of the last outgoing datagram
}

// ReplyTimeout is how long a peer may reply to a UDP datagram.
const ReplyTimeout = 3 * time.Minute

// maxFlows limits the UDP flows that are remembered.
const maxFlows = 4096

type udpFlow struct {
	peer netip.AddrPort
	port uint16 // local port
}

// NewReplyFilter wraps d and takes ownership of it. now must be monotonic.
func NewReplyFilter(d tun.Device, now func() time.Duration) *ReplyFilter {
	return &ReplyFilter{Device: d, now: now, flows: map[udpFlow]time.Duration{}}
}

// Read implements tun.Device.
func (a *ReplyFilter) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	n, err := a.Device.Read(bufs, sizes, offset)
	for i := range n {
		if s, ok := parseSegment(bufs[i][offset : offset+sizes[i]]); ok && s.protocol == protocolUDP {
			a.recordFlow(udpFlow{netip.AddrPortFrom(s.to, s.toPort), s.fromPort})
		}
	}
	return n, err
}

func (a *ReplyFilter) recordFlow(f udpFlow) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.now()
	if _, known := a.flows[f]; !known && len(a.flows) >= maxFlows {
		a.makeRoom(now)
	}
	a.flows[f] = now
}

// makeRoom removes expired flows, or the oldest if none has expired. The caller holds a.mu.
func (a *ReplyFilter) makeRoom(now time.Duration) {
	oldest, at := udpFlow{}, now
	for f, t := range a.flows {
		if now-t > ReplyTimeout {
			delete(a.flows, f)
		} else if t <= at {
			oldest, at = f, t
		}
	}
	if len(a.flows) >= maxFlows {
		delete(a.flows, oldest)
	}
}

// Write implements tun.Device.
func (a *ReplyFilter) Write(bufs [][]byte, offset int) (int, error) {
	return writeFiltered(a.Device, bufs, offset, a.isReply)
}

func (a *ReplyFilter) isReply(b []byte) bool {
	s, ok := parseSegment(b)
	if !ok {
		return false
	}
	switch s.protocol {
	case protocolTCP:
		return !s.opens
	case protocolUDP:
		a.mu.Lock()
		defer a.mu.Unlock()
		t, asked := a.flows[udpFlow{netip.AddrPortFrom(s.from, s.fromPort), s.toPort}]
		return asked && a.now()-t <= ReplyTimeout
	}
	return true
}

const (
	protocolICMP  = 1
	protocolTCP   = 6
	protocolUDP   = 17
	protocolICMP6 = 58
)

// segment has the header fields that the filter inspects.
type segment struct {
	protocol         byte
	from, to         netip.Addr
	fromPort, toPort uint16
	opens            bool // a TCP SYN that opens a connection
}

// parseSegment parses an unfragmented TCP, UDP or ICMP packet.
func parseSegment(b []byte) (s segment, ok bool) {
	var payload []byte
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		header := int(b[0]&15) * 4
		if header < 20 || header > len(b) || binary.BigEndian.Uint16(b[6:])&0x3fff != 0 { // a fragment
			return s, false
		}
		s.protocol, payload = b[9], b[header:]
		s.from, s.to = netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
	case len(b) >= 40 && b[0]>>4 == 6:
		s.protocol, payload = b[6], b[40:]
		s.from, s.to = netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
	default:
		return s, false
	}
	switch s.protocol {
	case protocolICMP, protocolICMP6:
		return s, len(payload) >= 4
	case protocolUDP:
		ok = len(payload) >= 8
	case protocolTCP:
		if ok = len(payload) >= 20; ok {
			const syn, ack = 0x02, 0x10
			s.opens = payload[13]&(syn|ack) == syn
		}
	}
	if ok {
		s.fromPort, s.toPort = binary.BigEndian.Uint16(payload), binary.BigEndian.Uint16(payload[2:])
	}
	return s, ok
}
