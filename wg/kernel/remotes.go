//go:build linux

package kernel

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"net/netip"
)

// maxRemotes limits the mapped remotes. Half of the entries are reserved for remotes to which the
// device has sent a session message.
const maxRemotes = 4096

// virtualPrefix contains the remotes' virtual addresses. No network uses this prefix (RFC 6666).
var virtualPrefix = netip.MustParsePrefix("100::/64")

// remoteMap gives each remote an address with port remotePort in the private namespace of an
// [NamespacedDevice]. A remote that already has an IPv6 address and that port, such as a carrier's host, keeps
// its address. Other remotes get numbered addresses. Unknown remotes and peers are in separate
// least-recently-used lists, so an unknown remote never evicts a peer. The zero value is ready to
// use.
type remoteMap struct {
	limit     int // 0: maxRemotes
	byReal    map[netip.AddrPort]*list.Element
	byVirtual map[netip.AddrPort]*list.Element
	order     [2]list.List // of *remote, least recent first: unknown remotes, peers
	allocated uint64       // virtual addresses allocated so far
}

type remote struct {
	real, virtual netip.AddrPort
	met           int // 1 once the device has sent it a session message, else 0
}

// isIdentityMapped reports whether a remote keeps its real address in the private namespace.
func isIdentityMapped(a netip.AddrPort) bool {
	return a.Port() == remotePort && a.Addr().Is6() && !a.Addr().Is4In6() && a.Addr().Zone() == "" && !virtualPrefix.Contains(a.Addr())
}

// toVirtual returns a remote's address in the private namespace, and allocates one if needed. It
// returns false for an address that cannot be mapped.
func (r *remoteMap) toVirtual(real netip.AddrPort) (netip.AddrPort, bool) {
	if isIdentityMapped(real) {
		return real, true
	}
	if e, ok := r.byReal[real]; ok {
		r.order[e.Value.(*remote).met].MoveToBack(e)
		return e.Value.(*remote).virtual, true
	}
	if !real.IsValid() || virtualPrefix.Contains(real.Addr()) {
		return netip.AddrPort{}, false
	}
	if r.byReal == nil {
		r.byReal, r.byVirtual = map[netip.AddrPort]*list.Element{}, map[netip.AddrPort]*list.Element{}
	}
	r.allocated++ // never reused, so datagrams to an evicted remote are dropped
	virtual := virtualAddress(r.allocated)
	r.insertRemote(&remote{real: real, virtual: virtual})
	return virtual, true
}

// insertRemote adds x to its list. If the list is full, it evicts the least recently used remote.
func (r *remoteMap) insertRemote(x *remote) {
	half := &r.order[x.met]
	if half.Len() >= cmp.Or(r.limit, maxRemotes)/2 {
		old := half.Remove(half.Front()).(*remote)
		delete(r.byReal, old.real)
		delete(r.byVirtual, old.virtual)
	}
	e := half.PushBack(x)
	r.byReal[x.real], r.byVirtual[x.virtual] = e, e
}

// toReal returns the real destination of an outgoing datagram. If met is true, it moves the remote
// to the list of peers.
func (r *remoteMap) toReal(virtual netip.AddrPort, met bool) (netip.AddrPort, bool) {
	if isIdentityMapped(virtual) {
		return virtual, true
	}
	e, ok := r.byVirtual[virtual]
	if !ok {
		return netip.AddrPort{}, false
	}
	x := e.Value.(*remote)
	if x.met == 1 || !met {
		r.order[x.met].MoveToBack(e)
		return x.real, true
	}
	r.order[0].Remove(e)
	x.met = 1
	r.insertRemote(x)
	return x.real, true
}

// lookupReal returns the real address without changing the lists, or zero if there is none.
func (r *remoteMap) lookupReal(virtual netip.AddrPort) netip.AddrPort {
	if isIdentityMapped(virtual) {
		return virtual
	}
	if e, ok := r.byVirtual[virtual]; ok {
		return e.Value.(*remote).real
	}
	return netip.AddrPort{}
}

func virtualAddress(n uint64) netip.AddrPort {
	a := virtualPrefix.Addr().As16()
	binary.BigEndian.PutUint64(a[8:], n)
	return netip.AddrPortFrom(netip.AddrFrom16(a), remotePort)
}
