//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// ErrNoFilter means that the kernel cannot filter an interface's incoming packets, because it lacks
// sch_ingress, cls_u32 or act_gact.
var ErrNoFilter = errors.New("the kernel cannot filter incoming packets")

// filter drops an interface's incoming packets unless they are for its own addresses. The kernel
// removes the filter with the interface.
type filter struct {
	links *netlink.Handle
	index int

	mu  sync.Mutex
	own map[netip.Addr]uint16 // priority of each address's rule
}

// Each address has a rule with a priority from 1 to maxOwnAddresses. The last rule drops the rest.
const (
	maxOwnAddresses = 16
	dropPriority    = maxOwnAddresses + 1
)

// newFilter installs a filter that drops everything.
func newFilter(links *netlink.Handle, link netlink.Link) (*filter, error) {
	f := &filter{links: links, index: link.Attrs().Index, own: map[netip.Addr]uint16{}}
	q := &netlink.Ingress{LinkIndex: f.index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_INGRESS}
	err := links.QdiscAdd(q)
	if err == nil {
		err = links.FilterAdd(f.newRule(dropPriority, unix.ETH_P_ALL, nil, netlink.TC_ACT_SHOT))
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil, fmt.Errorf("%w: %w", ErrNoFilter, err)
	}
	if err != nil {
		return nil, fmt.Errorf("filter incoming packets: %w", err)
	}
	return f, nil
}

func (f *filter) setAllowed(addrs []netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(addrs) > maxOwnAddresses {
		return fmt.Errorf("wg: %d addresses of an interface, the limit is %d", len(addrs), maxOwnAddresses)
	}
	for a, priority := range f.own {
		if slices.Contains(addrs, a) {
			continue
		}
		if err := f.links.FilterDel(f.allowRule(priority, a)); err != nil {
			return fmt.Errorf("wg: remove the filter rule for %s: %w", a, err)
		}
		delete(f.own, a)
	}
	for _, a := range addrs {
		if _, ok := f.own[a]; ok {
			continue
		}
		priority := f.freePriority()
		if err := f.links.FilterAdd(f.allowRule(priority, a)); err != nil {
			return fmt.Errorf("wg: add a filter rule for %s: %w", a, err)
		}
		f.own[a] = priority
	}
	return nil
}

func (f *filter) freePriority() uint16 {
	taken := make([]bool, maxOwnAddresses+1)
	for _, p := range f.own {
		taken[p] = true
	}
	return uint16(1 + slices.Index(taken[1:], false))
}

func (f *filter) allowRule(priority uint16, a netip.Addr) *netlink.U32 {
	protocol, at := uint16(unix.ETH_P_IP), int32(16) // offset of the destination in the header
	if a.Is6() {
		protocol, at = unix.ETH_P_IPV6, 24
	}
	var keys []netlink.TcU32Key
	for word := range slices.Chunk(a.AsSlice(), 4) {
		keys = append(keys, netlink.TcU32Key{Mask: 0xffffffff, Val: binary.BigEndian.Uint32(word), Off: at})
		at += 4
	}
	return f.newRule(priority, protocol, keys, netlink.TC_ACT_OK)
}

func (f *filter) newRule(priority, protocol uint16, keys []netlink.TcU32Key, do netlink.TcAct) *netlink.U32 {
	r := &netlink.U32{
		LinkIndex: f.index, Parent: netlink.MakeHandle(0xffff, 0), Priority: priority, Protocol: protocol,
		Actions: []netlink.Action{&netlink.GenericAction{Action: do}},
	}
	if len(keys) > 0 {
		r.Sel = &netlink.TcU32Sel{Flags: nl.TC_U32_TERMINAL, Keys: keys}
	}
	return r
}
