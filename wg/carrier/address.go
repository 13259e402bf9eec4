package carrier

import (
	"crypto/sha256"
	"net/netip"

	"github.com/libp2p/go-libp2p/core/peer"
)

// hostPrefix contains the virtual addresses of hosts: fd, then 40 bits of
// SHA-256("formation/carrier/1"). These addresses never appear on a network.
var hostPrefix = func() netip.Prefix {
	sum := sha256.Sum256([]byte("formation/carrier/1"))
	a := [16]byte{0: 0xfd}
	copy(a[1:6], sum[:])
	return netip.PrefixFrom(netip.AddrFrom16(a), 48)
}()

// Address returns the virtual address of a host, which is the same for every path to it.
func Address(host peer.ID) netip.AddrPort {
	sum := sha256.Sum256([]byte(host))
	a := hostPrefix.Addr().As16()
	copy(a[6:], sum[:])
	return netip.AddrPortFrom(netip.AddrFrom16(a), 1)
}

// IsHost reports whether a is the virtual address of a host.
func IsHost(a netip.AddrPort) bool { return hostPrefix.Contains(a.Addr()) }

func unmapped(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }
