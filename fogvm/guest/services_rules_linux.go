package guest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"

	"github.com/formthefog/formation/fogvm/guest/internal/nft"
	"github.com/formthefog/formation/fogvm/guestwire"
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
	t, err := newRuleTable(nftables.TableFamilyIPv4)
	if err != nil {
		return err
	}
	fromService, toService := nft.MatchLink(expr.MetaKeyIIFNAME, serviceLink), nft.MatchLink(expr.MetaKeyOIFNAME, serviceLink)
	fromMesh := nft.MatchLink(expr.MetaKeyIIFNAME, guestwire.MeshInterface)

	incoming := t.addChain("incoming", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	for _, udp := range []bool{true, false} {
		incoming(fromService, matchDestination(guestwire.Gateway), nft.MatchPort(udp, 53), nft.Translate(expr.NATTypeDestNAT, r.resolver, 0))
	}
	incoming(fromService, nft.Accept)
	incoming(nft.MatchAddress(nft.Destination, expr.CmpOpEq, r.within), fromMesh, nft.Accept)
	for _, p := range r.ports {
		incoming(nft.MatchPort(p.udp, p.port), nft.Translate(expr.NATTypeDestNAT, p.to.Addr(), p.to.Port()))
	}

	if behindGate { // which dials the owner's ports from inside
		local := t.addChain("local", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
		for _, p := range r.ports {
			local(matchDestination(guestwire.Address), nft.MatchPort(p.udp, p.port), nft.Translate(expr.NATTypeDestNAT, p.to.Addr(), p.to.Port()))
		}
	}

	outgoing := t.addChain("outgoing", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	outgoing(toService, nft.Accept)
	if r.mesh.IsValid() { // that interface also has the resolver's address
		outgoing(fromService, nft.MatchLink(expr.MetaKeyOIFNAME, guestwire.MeshInterface), nft.Translate(expr.NATTypeSourceNAT, r.mesh, 0))
	}
	outgoing(fromService, []expr.Any{&expr.Masq{}})

	// The VM is no router for others, such as the machines on a node's bridge.
	forward := t.addChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	forward(fromService, nft.Accept)
	forward(toService, fromMesh, nft.Accept)
	forward(toService, matchTranslated(), nft.Accept)
	forward(nft.Drop)
	return t.commit()
}

// redirectDockerResolver makes Docker's DNS address work in the namespace of a service.
func redirectDockerResolver(space netns.NsHandle) error {
	t, err := newRuleTable(nftables.TableFamilyIPv4, nftables.WithNetNSFd(int(space)))
	if err != nil {
		return err
	}
	gateway := netip.MustParseAddr(guestwire.Gateway)
	local := t.addChain("local", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	for _, udp := range []bool{true, false} {
		local(matchDestination("127.0.0.11"), nft.MatchPort(udp, 53), nft.Translate(expr.NATTypeDestNAT, gateway, 0))
	}
	outgoing := t.addChain("outgoing", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	outgoing(nft.MatchAddress(nft.Source, expr.CmpOpEq, netip.MustParsePrefix("127.0.0.0/8")), matchDestination(guestwire.Gateway), []expr.Any{&expr.Masq{}})
	return t.commit()
}

// ruleTable is the agent's table of nftables, emptied. Nothing changes before commit.
type ruleTable struct {
	conn  *nftables.Conn
	table *nftables.Table
}

func newRuleTable(family nftables.TableFamily, options ...nftables.ConnOption) (ruleTable, error) {
	conn, err := nftables.New(options...)
	if err != nil {
		return ruleTable{}, err
	}
	table := conn.AddTable(&nftables.Table{Family: family, Name: "formation"})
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

// matchDestination matches the packets for one address.
func matchDestination(address string) []expr.Any {
	return nft.MatchAddress(nft.Destination, expr.CmpOpEq, netip.MustParsePrefix(address+"/32"))
}

// matchTranslated matches both directions of the connections that a rule has translated.
func matchTranslated() []expr.Any {
	const sourceNAT, destinationNAT = 1 << 4, 1 << 5 // enum ip_conntrack_status
	return nft.MatchConnection(expr.CtKeySTATUS, sourceNAT|destinationNAT)
}
