package carrier

import (
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"
)

// Send sends a datagram from the named station to a host's virtual address or to a real address. It
// drops a datagram that it cannot send.
func (c *Carrier) Send(station string, b []byte, to netip.AddrPort) {
	c.SendAll(station, [][]byte{b}, to)
}

// batch keeps datagrams next to each other. The socket joins them for one system call by appending to the first,
// which then changes no byte.
type batch struct {
	bytes     [maxDatagram]byte
	datagrams [conn.IdealBatchSize][]byte
}

var batches = sync.Pool{New: func() any { return new(batch) }}

// SendAll is Send for several datagrams, with few system calls.
func (c *Carrier) SendAll(station string, datagrams [][]byte, to netip.AddrPort) {
	if station == ownDevice {
		return
	}
	e, room := c.resolveHost(&endpoint{to: to}), batches.Get().(*batch)
	defer batches.Put(room)
	list, free := room.datagrams[:0], room.bytes[:]
	flush := func() {
		if len(list) > 0 {
			_ = c.routeDatagrams(list, e) // a network may lose datagrams
		}
		list, free = list[:0], room.bytes[:]
	}
	for _, b := range datagrams {
		if len(b) > maxDatagram || !c.table.Out(b, station, e.to) {
			continue
		}
		if len(b) > len(free) || len(list) == cap(list) {
			flush()
		}
		list, free = append(list, free[:copy(free, b)]), free[len(b):]
	}
	flush()
}
