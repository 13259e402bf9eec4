package firewall

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// Rules describe a guest's filter.
type Rules struct {
	Mesh   netip.Prefix
	Ports  []guestwire.Port
	Locked bool // peers on the mesh reach only Ports
}

// owner keeps the socket open that owns the table.
var owner *nftables.Conn

const tableName = "formation-gate"

func (r Rules) install() (err error) {
	if owner, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(createOwnedTable)); err != nil {
		return fmt.Errorf("create the table: %w", err)
	}
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	addChain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority) func(...match) {
		chain := owner.AddChain(&nftables.Chain{Name: name, Table: table, Type: kind, Hooknum: hook, Priority: &priority})
		return func(parts ...match) {
			owner.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(parts...)})
			if err == nil { // one at a time, because the answers for many ports would overflow the socket
				err = owner.Flush()
			}
		}
	}
	own, gateway := netip.MustParsePrefix(guestwire.Address+"/32"), netip.MustParsePrefix(guestwire.Gateway+"/32")
	private := []netip.Prefix{r.Mesh, guestwire.ServiceRange(r.Mesh)}
	notIPv4, isIPv4 := matchMeta(expr.MetaKeyNFPROTO, expr.CmpOpNeq, unix.NFPROTO_IPV4), matchMeta(expr.MetaKeyNFPROTO, expr.CmpOpEq, unix.NFPROTO_IPV4)
	unmarked := matchMeta(expr.MetaKeyMARK, expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, forwarderMark)...)

	// After connection tracking, and before the addresses of services are translated.
	incoming := addChain("incoming", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -150)
	fromCard := matchMeta(expr.MetaKeyIIFNAME, expr.CmpOpEq, []byte("eth")...) // also cards that the host adds
	incoming(fromCard, notIPv4, drop)
	incoming(fromCard, matchAddress(destination, expr.CmpOpNeq, own), drop)
	for _, p := range private {
		incoming(fromCard, matchAddress(source, expr.CmpOpEq, p), drop)
	}
	const redirect = 5
	incoming(fromCard, matchProtocol(unix.IPPROTO_ICMP), matchTransport(0, redirect), drop)
	incoming(fromCard, matchAnswer, accept)
	incoming(fromCard, matchPort(guestwire.Port{Port: guestwire.MeshPort, Proto: "udp"}), accept)
	for _, p := range r.Ports {
		if p.Public {
			incoming(fromCard, matchPort(p), accept)
		}
	}
	incoming(fromCard, drop)
	if r.Locked {
		fromMesh := matchMeta(expr.MetaKeyIIFNAME, expr.CmpOpEq, []byte(guestwire.MeshInterface+"\x00")...)
		incoming(fromMesh, matchAnswer, accept)
		for _, p := range r.Ports {
			incoming(fromMesh, matchPort(p), accept)
		}
		incoming(fromMesh, drop)
	}

	// After all addresses are translated.
	outgoing := addChain("outgoing", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, 200)
	toCard := matchMeta(expr.MetaKeyOIFNAME, expr.CmpOpEq, []byte("eth")...)
	outgoing(toCard, notIPv4, drop)
	outgoing(toCard, matchAddress(source, expr.CmpOpNeq, own), drop)
	for _, p := range private {
		outgoing(toCard, matchAddress(destination, expr.CmpOpEq, p), drop)
	}
	queries := addChain("queries", nftables.ChainTypeNAT, nftables.ChainHookOutput, -110)
	for _, proto := range []string{"udp", "tcp"} {
		query := slices.Concat(isIPv4, matchAddress(destination, expr.CmpOpEq, gateway), matchPort(guestwire.Port{Port: 53, Proto: proto}), unmarked)
		queries(query, toForwarder)
		outgoing(toCard, query, drop) // from a service or a container, which the hook above does not see
	}
	return err
}

// createOwnedTable creates a table that only this socket can change, so "nft flush ruleset" leaves it alone. It
// outlives the socket. The library cannot set these flags.
func createOwnedTable(c *netlink.Conn) error {
	const flagOwner, flagPersist = 2, 4
	attributes, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(tableName + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, flagOwner|flagPersist)},
	})
	if err != nil {
		return err
	}
	batch := []byte{0, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	_, err = c.SendMessages([]netlink.Message{
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: netlink.Request}, Data: batch},
		{
			Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE, Flags: netlink.Request | netlink.Acknowledge | netlink.Create},
			Data:   append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes...),
		},
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: netlink.Request}, Data: batch},
	})
	if err == nil {
		_, err = c.Receive()
	}
	return err
}

type match = []expr.Any

// The offsets of the addresses in an IPv4 header.
const source, destination = 12, 16

var (
	accept = match{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop   = match{&expr.Verdict{Kind: expr.VerdictDrop}}

	matchAnswer = match{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, mask(binary.NativeEndian.AppendUint32(nil, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)),
		compare(expr.CmpOpNeq, make([]byte, 4)),
	}
	toForwarder = match{
		&expr.Immediate{Register: 1, Data: []byte{127, 0, 0, 1}}, &expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, forwarderPort)},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1, RegProtoMin: 2},
	}
)

func compare(op expr.CmpOp, data []byte) expr.Any { return &expr.Cmp{Op: op, Register: 1, Data: data} }

func mask(bits []byte) expr.Any {
	return &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: bits, Xor: make([]byte, 4)}
}

// matchMeta compares the first bytes of a value.
func matchMeta(key expr.MetaKey, op expr.CmpOp, data ...byte) match {
	return match{&expr.Meta{Key: key, Register: 1}, compare(op, data)}
}

func matchAddress(offset uint32, op expr.CmpOp, p netip.Prefix) match {
	return match{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		mask(net.CIDRMask(p.Bits(), 32)), compare(op, p.Masked().Addr().AsSlice()),
	}
}

func matchProtocol(protocol byte) match {
	return matchMeta(expr.MetaKeyL4PROTO, expr.CmpOpEq, protocol)
}

func matchTransport(offset uint32, data ...byte) match {
	return match{&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(data))}, compare(expr.CmpOpEq, data)}
}

// matchPort matches a destination port.
func matchPort(p guestwire.Port) match {
	protocol := byte(unix.IPPROTO_TCP)
	if p.Proto == "udp" {
		protocol = unix.IPPROTO_UDP
	}
	return slices.Concat(matchProtocol(protocol), matchTransport(2, binary.BigEndian.AppendUint16(nil, uint16(p.Port))...))
}
