package carrier

import (
	"net/netip"

	"golang.zx2c4.com/wireguard/conn"
)

// endpoint is the address of a device's peer: a host's virtual address, or a real one.
type endpoint struct {
	to  netip.AddrPort
	std *conn.StdNetEndpoint // includes the local source address; nil for hosts
}

func (e *endpoint) ClearSrc() {
	if e.std != nil {
		e.std.ClearSrc()
	}
}

func (e *endpoint) SrcToString() string {
	if e.std == nil {
		return ""
	}
	return e.std.SrcToString()
}

func (e *endpoint) SrcIP() netip.Addr {
	if e.std == nil {
		return netip.Addr{}
	}
	return e.std.SrcIP()
}

func (e *endpoint) DstToString() string { return e.to.String() }
func (e *endpoint) DstIP() netip.Addr   { return e.to.Addr() }

// DstToBytes identifies the endpoint for WireGuard's cookies and rate limits.
func (e *endpoint) DstToBytes() []byte {
	b, err := e.to.MarshalBinary()
	if err != nil {
		return nil // MarshalBinary never fails
	}
	return b
}
