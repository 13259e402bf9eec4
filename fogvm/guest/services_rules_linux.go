package guest

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// serviceRules are the packet filter's rules in a VM with services.
type serviceRules struct {
	within   netip.Prefix // of the services' addresses
	resolver netip.Addr   // answers the queries that services send to Gateway
	mesh     netip.Addr   // the VM's own; may be zero
	ports    []portOwner
}

// install replaces the rules atomically.
func (r serviceRules) install() error {
	t, err := newRuleTable()
	if err != nil {
		return err
	}
	fromService, toService := matchLink(expr.MetaKeyIIFNAME, serviceLink), matchLink(expr.MetaKeyOIFNAME, serviceLink)
	accept := []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}

	incoming := t.addChain("incoming", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	for _, udp := range []bool{true, false} {
		incoming(fromService, matchAddress(destinationOffset, hostPrefix(guestwire.Gateway)), matchPort(udp, 53), translate(expr.NATTypeDestNAT, r.resolver, 0))
	}
	incoming(fromService, accept)
	incoming(matchAddress(destinationOffset, r.within), matchLink(expr.MetaKeyIIFNAME, guestwire.MeshInterface), accept)
	for _, p := range r.ports {
		incoming(matchPort(p.udp, p.port), translate(expr.NATTypeDestNAT, p.to.Addr(), p.to.Port()))
	}

	if behindGate { // which dials the owner's ports from inside
		local := t.addChain("local", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
		for _, p := range r.ports {
			local(matchAddress(destinationOffset, hostPrefix(guestwire.Address)), matchPort(p.udp, p.port), translate(expr.NATTypeDestNAT, p.to.Addr(), p.to.Port()))
		}
	}

	outgoing := t.addChain("outgoing", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	outgoing(toService, accept)
	if r.mesh.IsValid() { // that interface also has the resolver's address
		outgoing(fromService, matchLink(expr.MetaKeyOIFNAME, guestwire.MeshInterface), translate(expr.NATTypeSourceNAT, r.mesh, 0))
	}
	outgoing(fromService, []expr.Any{&expr.Masq{}})

	// The VM is no router for others, such as the machines on a node's bridge.
	forward := t.addChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	forward(fromService, accept)
	forward(toService, matchLink(expr.MetaKeyIIFNAME, guestwire.MeshInterface), accept)
	forward(toService, matchTranslated(), accept)
	forward([]expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}})
	return t.commit()
}

// redirectDockerResolver makes Docker's DNS address work in the namespace of a service.
func redirectDockerResolver(space netns.NsHandle) error {
	t, err := newRuleTable(nftables.WithNetNSFd(int(space)))
	if err != nil {
		return err
	}
	gateway := netip.MustParseAddr(guestwire.Gateway)
	local := t.addChain("local", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	for _, udp := range []bool{true, false} {
		local(matchAddress(destinationOffset, hostPrefix("127.0.0.11")), matchPort(udp, 53), translate(expr.NATTypeDestNAT, gateway, 0))
	}
	outgoing := t.addChain("outgoing", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	outgoing(matchAddress(sourceOffset, netip.MustParsePrefix("127.0.0.0/8")), matchAddress(destinationOffset, hostPrefix(guestwire.Gateway)), []expr.Any{&expr.Masq{}})
	return t.commit()
}

// ruleTable is the agent's table of nftables, emptied. Nothing changes before commit.
type ruleTable struct {
	conn  *nftables.Conn
	table *nftables.Table
}

func newRuleTable(options ...nftables.ConnOption) (ruleTable, error) {
	conn, err := nftables.New(options...)
	if err != nil {
		return ruleTable{}, err
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "formation"})
	conn.FlushTable(table)
	return ruleTable{conn, table}, nil
}

// addChain returns the function that adds a rule to the chain.
func (t ruleTable) addChain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) func(parts ...[]expr.Any) {
	chain := t.conn.AddChain(&nftables.Chain{Name: name, Table: t.table, Type: kind, Hooknum: hook, Priority: priority})
	return func(parts ...[]expr.Any) {
		t.conn.AddRule(&nftables.Rule{Table: t.table, Chain: chain, Exprs: slices.Concat(parts...)})
	}
}

func (t ruleTable) commit() error {
	if err := t.conn.Flush(); err != nil {
		return fmt.Errorf("set the packet filter's rules: %w", err)
	}
	return nil
}

// The offsets of the addresses in an IPv4 header.
const (
	sourceOffset      = 12
	destinationOffset = 16
)

func hostPrefix(address string) netip.Prefix { return netip.MustParsePrefix(address + "/32") }

func equals(data []byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: data} }

func masked(mask []byte) expr.Any {
	return &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: mask, Xor: make([]byte, 4)}
}

// matchLink matches the interfaces whose name begins with prefix.
func matchLink(key expr.MetaKey, prefix string) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, equals([]byte(prefix))}
}

func matchAddress(offset uint32, p netip.Prefix) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		masked(net.CIDRMask(p.Bits(), 32)), equals(p.Addr().AsSlice()),
	}
}

// matchPort matches a destination port.
func matchPort(udp bool, port int) []expr.Any {
	protocol := byte(unix.IPPROTO_TCP)
	if udp {
		protocol = unix.IPPROTO_UDP
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals([]byte{protocol}),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}, equals(binary.BigEndian.AppendUint16(nil, uint16(port))),
	}
}

// matchTranslated matches both directions of the connections that a rule has translated.
func matchTranslated() []expr.Any {
	const sourceNAT, destinationNAT = 1 << 4, 1 << 5 // enum ip_conntrack_status
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATUS, Register: 1}, masked(binary.NativeEndian.AppendUint32(nil, sourceNAT|destinationNAT)),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

// translate changes a connection's address, and its port unless that is 0.
func translate(kind expr.NATType, to netip.Addr, port uint16) []expr.Any {
	load := []expr.Any{&expr.Immediate{Register: 1, Data: to.AsSlice()}}
	nat := &expr.NAT{Type: kind, Family: unix.NFPROTO_IPV4, RegAddrMin: 1}
	if port != 0 {
		load, nat.RegProtoMin = append(load, &expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, port)}), 2
	}
	return append(load, nat)
}
