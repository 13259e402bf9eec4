package firewall

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/internal/nft"
	"github.com/formthefog/formation/fogvm/guestwire"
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
	addChain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority) func(...[]expr.Any) {
		chain := owner.AddChain(&nftables.Chain{Name: name, Table: table, Type: kind, Hooknum: hook, Priority: &priority})
		return func(parts ...[]expr.Any) {
			owner.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(parts...)})
			if err == nil { // one at a time, because the answers for many ports would overflow the socket
				err = owner.Flush()
			}
		}
	}
	own, gateway := netip.MustParsePrefix(guestwire.Address+"/32"), netip.MustParsePrefix(guestwire.Gateway+"/32")
	own6 := netip.MustParsePrefix(guestwire.Address6 + "/128")
	private := []netip.Prefix{r.Mesh, guestwire.ServiceRange(r.Mesh)}
	notIPv4, isIPv4 := nft.MatchMeta(expr.MetaKeyNFPROTO, expr.CmpOpNeq, unix.NFPROTO_IPV4), nft.MatchMeta(expr.MetaKeyNFPROTO, expr.CmpOpEq, unix.NFPROTO_IPV4)
	unmarked := nft.MatchMeta(expr.MetaKeyMARK, expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, forwarderMark)...)

	// After connection tracking, and before the addresses of services are translated.
	incoming := addChain("incoming", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -150)
	fromCard := nft.MatchLink(expr.MetaKeyIIFNAME, "eth") // also cards that the host adds
	for _, p := range guestwire.Internet6 {
		incoming(fromCard, matchIPv6(p, own6), matchAnswer, nft.Accept)
	}
	incoming(fromCard, notIPv4, nft.Drop)
	incoming(fromCard, nft.MatchAddress(nft.Destination, expr.CmpOpNeq, own), nft.Drop)
	for _, p := range private {
		incoming(fromCard, nft.MatchAddress(nft.Source, expr.CmpOpEq, p), nft.Drop)
	}
	const redirect = 5
	incoming(fromCard, nft.MatchTransport(unix.IPPROTO_ICMP, 0, redirect), nft.Drop)
	incoming(fromCard, matchAnswer, nft.Accept)
	incoming(fromCard, matchPort(guestwire.Port{Port: guestwire.MeshPort, Proto: "udp"}), nft.Accept)
	for _, p := range r.Ports {
		if p.Public {
			incoming(fromCard, matchPort(p), nft.Accept)
		}
	}
	incoming(fromCard, nft.Drop)
	if r.Locked {
		fromMesh := nft.MatchLink(expr.MetaKeyIIFNAME, guestwire.MeshInterface+"\x00")
		incoming(fromMesh, matchAnswer, nft.Accept)
		for _, p := range r.Ports {
			incoming(fromMesh, matchPort(p), nft.Accept)
		}
		incoming(fromMesh, nft.Drop)
	}

	// After all addresses are translated.
	outgoing := addChain("outgoing", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, 200)
	toCard := nft.MatchLink(expr.MetaKeyOIFNAME, "eth")
	for _, p := range guestwire.Internet6 {
		outgoing(toCard, matchIPv6(own6, p), nft.Accept)
	}
	outgoing(toCard, notIPv4, nft.Drop)
	outgoing(toCard, nft.MatchAddress(nft.Source, expr.CmpOpNeq, own), nft.Drop)
	for _, p := range private {
		outgoing(toCard, nft.MatchAddress(nft.Destination, expr.CmpOpEq, p), nft.Drop)
	}
	queries := addChain("queries", nftables.ChainTypeNAT, nftables.ChainHookOutput, -110)
	for _, proto := range []string{"udp", "tcp"} {
		query := slices.Concat(isIPv4, nft.MatchAddress(nft.Destination, expr.CmpOpEq, gateway), matchPort(guestwire.Port{Port: 53, Proto: proto}), unmarked)
		queries(query, toForwarder)
		outgoing(toCard, query, nft.Drop) // from a service or a container, which the hook above does not see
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

var (
	matchAnswer = nft.MatchConnection(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	toForwarder = nft.Translate(expr.NATTypeDestNAT, netip.MustParseAddr("127.0.0.1"), forwarderPort)
)

func matchPort(p guestwire.Port) []expr.Any { return nft.MatchPort(p.Proto == "udp", p.Port) }

func matchIPv6(from, to netip.Prefix) []expr.Any {
	return slices.Concat(nft.MatchMeta(expr.MetaKeyNFPROTO, expr.CmpOpEq, unix.NFPROTO_IPV6),
		nft.MatchAddress(nft.Source6, expr.CmpOpEq, from), nft.MatchAddress(nft.Destination6, expr.CmpOpEq, to))
}
