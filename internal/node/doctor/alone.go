package doctor

import (
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/node/membership"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/p2p"
)

// dialCauses are the known reasons why a node gets no connection, the most telling first. libp2p keeps
// only the texts of their errors.
var dialCauses = []struct {
	matches     func(error) bool
	detail, fix string
}{
	{p2p.IsClockError, "the clocks of this host and of a peer differ by an hour or more",
		"set the clock that is wrong (timedatectl set-ntp true), and restart formd there"},
	{func(err error) bool { return errors.Is(err, p2p.ErrRefused) || errors.Is(err, p2p.ErrNoNetwork) }, "the program at that address is not in this network",
		"check the address, and that both nodes have the same ticket, or the same --network, --mesh-prefix and --mesh-zone"},
	{hasText("peer id mismatch"), "a node with another key listens at that address", ""},
	{hasText("connection refused"), "the host answers, but nothing listens on that port", ""},
	{hasText("network is unreachable", "no route to host", "no good addresses"), "this host has no route to that address", ""},
	{hasText("timeout", "deadline exceeded"), "the attempts time out, as when a firewall drops them", ""},
}

func hasText(texts ...string) func(error) bool {
	return func(err error) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
	}
}

// explainAlone says why a node without peers has none, and what to do.
func (r connectivity) explainAlone() (detail, fix string) {
	switch {
	case len(r.refusals) > 0:
		return "a peer refuses this node: " + phrase.Refusal(r.refusals[0]), r.renew
	case r.others <= 0 && len(r.bootstrap) == 0:
		return "this node knows no address of another node, and an open network has no other way to find one outside the LAN",
			"unless this is the first node, start formd with --bootstrap and an address from another node's ready line"
	case r.others <= 0:
		detail = "no other node answers at the addresses from the ticket or --bootstrap: " + strings.Join(r.bootstrap[:min(len(r.bootstrap), 4)], ", ")
		fix = "check that formd runs there and that its port is reachable from here; if they are gone, restart with a new ticket: formd run --join TICKET"
	default:
		detail = "no connection to any of " + phrase.Count(r.others, "other node")
		fix = "check the network, and that the ports of those nodes are reachable"
	}
	for _, cause := range dialCauses {
		for _, err := range r.dialErrors {
			if !cause.matches(err) {
				continue
			}
			if cause.fix != "" {
				fix = cause.fix
			}
			return detail + " (" + cause.detail + ")", fix
		}
	}
	return detail, fix
}

// readConnectivity describes the contact of a node with its network.
func (d *Doctor) readConnectivity() connectivity {
	m, node := d.cfg.Membership, d.cfg.Node
	r := connectivity{
		joining: m.AwaitsAdmission(), open: d.cfg.Identity.IsOpenNetwork(), renew: m.RenewHint(),
		peers: len(node.Peers()), others: membership.CountOtherNodes(d.cfg.State.View(), d.cfg.Identity.NodeKey()), bootstrap: d.cfg.Identity.BootstrapAddrs(),
		refusals: node.RefusalReasons(), dialErrors: node.DialErrors(),
	}
	r.problem, r.fix = m.DescribeProblem()
	return r
}

// expectsPeers is false only for the first node of a network with a root key.
func (r connectivity) expectsPeers() bool { return r.open || r.others > 0 || len(r.bootstrap) > 0 }

// DescribeAlone returns why the node is not part of its network and what to do, or "" if it is.
func (d *Doctor) DescribeAlone() string {
	r := d.readConnectivity()
	detail, fix := r.problem, r.fix
	if detail == "" && r.peers == 0 && r.expectsPeers() {
		detail, fix = r.explainAlone()
	}
	if detail == "" {
		return ""
	}
	return detail + "; " + fix
}
