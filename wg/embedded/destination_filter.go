package embedded

import (
	"net/netip"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"
)

// DestinationFilter is a TUN device that drops packets from peers unless they are for an address given to
// [DestinationFilter.Set]. Peers therefore cannot reach the networks behind a machine that forwards packets.
// Before the first Set it drops everything.
type DestinationFilter struct {
	tun.Device
	own atomic.Pointer[map[netip.Addr]bool]
}

// Set replaces the addresses to which peers may send.
func (o *DestinationFilter) Set(addrs []netip.Addr) {
	own := make(map[netip.Addr]bool, len(addrs))
	for _, a := range addrs {
		own[a] = true
	}
	o.own.Store(&own)
}

// Write implements tun.Device.
func (o *DestinationFilter) Write(bufs [][]byte, offset int) (int, error) {
	var own map[netip.Addr]bool
	if p := o.own.Load(); p != nil {
		own = *p
	}
	return writeFiltered(o.Device, bufs, offset, func(b []byte) bool { return own[destinationOf(b)] })
}

// writeFiltered writes the packets that keep accepts, and reports all packets as written.
func writeFiltered(to tun.Device, bufs [][]byte, offset int, keep func(packet []byte) bool) (int, error) {
	for i, b := range bufs {
		if keep(b[offset:]) {
			continue
		}
		kept := append(make([][]byte, 0, len(bufs)-1), bufs[:i]...)
		for _, b := range bufs[i+1:] {
			if keep(b[offset:]) {
				kept = append(kept, b)
			}
		}
		if len(kept) == 0 {
			return len(bufs), nil
		}
		_, err := to.Write(kept, offset)
		return len(bufs), err
	}
	return to.Write(bufs, offset)
}

// destinationOf returns the destination of an IP packet, or the zero Addr if b is not one.
func destinationOf(b []byte) netip.Addr {
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(b[16:20]))
	case len(b) >= 40 && b[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(b[24:40]))
	}
	return netip.Addr{}
}
