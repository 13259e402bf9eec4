// Package nft has the parts from which guests build their rules for nftables. It changes nothing in the kernel.
package nft

import (
	"encoding/binary"
	"net"
	"net/netip"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The offsets of the addresses in an IPv4 header, and in an IPv6 header.
const Source, Destination, Source6, Destination6 = 12, 16, 8, 24

// The verdicts of a rule.
var (
	Accept = []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}
	Drop   = []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}
)

func compare(op expr.CmpOp, data []byte) expr.Any { return &expr.Cmp{Op: op, Register: 1, Data: data} }

func mask(bits []byte) expr.Any {
	return &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(bits)), Mask: bits, Xor: make([]byte, len(bits))}
}

// MatchMeta compares the first bytes of a value.
func MatchMeta(key expr.MetaKey, op expr.CmpOp, data ...byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, compare(op, data)}
}

// MatchLink matches the interfaces whose name begins with prefix.
func MatchLink(key expr.MetaKey, prefix string) []expr.Any {
	return MatchMeta(key, expr.CmpOpEq, []byte(prefix)...)
}

// MatchAddress compares the Source or the Destination with a prefix.
func MatchAddress(offset uint32, op expr.CmpOp, p netip.Prefix) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(p.Addr().BitLen() / 8)},
		mask(net.CIDRMask(p.Bits(), p.Addr().BitLen())), compare(op, p.Masked().Addr().AsSlice()),
	}
}

// MatchTransport matches the packets of a protocol whose header has data at offset.
func MatchTransport(protocol byte, offset uint32, data ...byte) []expr.Any {
	load := &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(data))}
	return append(MatchMeta(expr.MetaKeyL4PROTO, expr.CmpOpEq, protocol), load, compare(expr.CmpOpEq, data))
}

// MatchPort matches a destination port.
func MatchPort(udp bool, port int) []expr.Any {
	protocol := byte(unix.IPPROTO_TCP)
	if udp {
		protocol = unix.IPPROTO_UDP
	}
	return MatchTransport(protocol, 2, binary.BigEndian.AppendUint16(nil, uint16(port))...)
}

// MatchConnection matches the connections whose state or status has one of the bits.
func MatchConnection(key expr.CtKey, bits uint32) []expr.Any {
	return []expr.Any{&expr.Ct{Key: key, Register: 1}, mask(binary.NativeEndian.AppendUint32(nil, bits)), compare(expr.CmpOpNeq, make([]byte, 4))}
}

// Translate changes a connection's address, and its port unless that is 0.
func Translate(kind expr.NATType, to netip.Addr, port uint16) []expr.Any {
	load := []expr.Any{&expr.Immediate{Register: 1, Data: to.AsSlice()}}
	nat := &expr.NAT{Type: kind, Family: unix.NFPROTO_IPV4, RegAddrMin: 1}
	if port != 0 {
		load, nat.RegProtoMin = append(load, &expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, port)}), 2
	}
	return append(load, nat)
}
