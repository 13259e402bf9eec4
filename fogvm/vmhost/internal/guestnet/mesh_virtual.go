package guestnet

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"net/netip"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// maxVirtual limits a guest's virtual addresses, for announced and unannounced peers together.
const maxVirtual = 4 * guestwire.MaxLocations

// addressTable maps each peer of the guest's WireGuard to an address in guestwire.MeshVirtual. When the
// table is full, it evicts the least recently used entry that is not pinned. The zero value is
// ready to use.
type addressTable struct {
	limit     int                              // 0: maxVirtual
	byReal    map[netip.AddrPort]*list.Element // by real address
	byVirtual map[netip.AddrPort]*list.Element // by virtual address
	order     list.List                        // of *addressMapping, least recently used first
	allocated int                              // how many virtual addresses were ever allocated
}

type addressMapping struct {
	real, virtual netip.AddrPort
	pinned        bool
}

// virtualAddress returns or allocates a peer's address; false means that the table is full.
func (v *addressTable) virtualAddress(real netip.AddrPort) (netip.AddrPort, bool) {
	if e, ok := v.byReal[real]; ok {
		v.order.MoveToBack(e)
		return e.Value.(*addressMapping).virtual, true
	}
	if v.byReal == nil {
		v.byReal, v.byVirtual = map[netip.AddrPort]*list.Element{}, map[netip.AddrPort]*list.Element{}
	}
	at := nthVirtualAddress(v.allocated)
	if v.allocated < cmp.Or(v.limit, maxVirtual) {
		v.allocated++
	} else if e := v.oldestUnpinned(); e != nil {
		at = e.Value.(*addressMapping).virtual
		v.remove(e)
	} else {
		return netip.AddrPort{}, false
	}
	e := v.order.PushBack(&addressMapping{real: real, virtual: at})
	v.byReal[real], v.byVirtual[at] = e, e
	return at, true
}

func (v *addressTable) realAddress(at netip.AddrPort) (netip.AddrPort, bool) {
	e, ok := v.byVirtual[at]
	if !ok {
		return netip.AddrPort{}, false
	}
	v.order.MoveToBack(e)
	return e.Value.(*addressMapping).real, true
}

// pinOnly pins the peers that are announced to the guest, and unpins all others.
func (v *addressTable) pinOnly(reals []netip.AddrPort) {
	for e := v.order.Front(); e != nil; e = e.Next() {
		e.Value.(*addressMapping).pinned = false
	}
	for _, real := range reals {
		if _, ok := v.virtualAddress(real); ok {
			v.byReal[real].Value.(*addressMapping).pinned = true
		}
	}
}

func (v *addressTable) oldestUnpinned() *list.Element {
	for e := v.order.Front(); e != nil; e = e.Next() {
		if !e.Value.(*addressMapping).pinned {
			return e
		}
	}
	return nil
}

func (v *addressTable) remove(e *list.Element) {
	x := v.order.Remove(e).(*addressMapping)
	delete(v.byReal, x.real)
	delete(v.byVirtual, x.virtual)
}

// nthVirtualAddress counts from the second address of the prefix.
func nthVirtualAddress(n int) netip.AddrPort {
	base := guestwire.MeshVirtual.Addr().As4()
	var a [4]byte
	binary.BigEndian.PutUint32(a[:], binary.BigEndian.Uint32(base[:])+uint32(n)+1)
	return netip.AddrPortFrom(netip.AddrFrom4(a), guestwire.MeshPort)
}
