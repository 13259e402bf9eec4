package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/p2p"
)

// For startupGrace, doctor only advises waiting while a node finds its peers and synchronises.
const startupGrace = 45 * time.Second

// connectivity summarises a node's contact with its network.
type connectivity struct {
	peers              int      // connected nodes
	others             int      // other nodes in the state
	bootstrap          []string // addresses from the ticket and --bootstrap
	refusedAsNonMember bool     // peers claim, without proof, that this node was removed
	joining            bool     // the node has a ticket, but no peer has admitted it yet
	problem            string   // why the node is not a member
	fix                string   // the remedy for problem
	open               bool     // the network has no root key
	refusals           []string // of peers, in their words
	renew              string   // how to get another ticket
	dialErrors         []error
	uptime             time.Duration
}

func peersCheck(r connectivity) api.Check {
	c := api.Check{Name: "peers", State: "ok"}
	switch {
	case r.problem != "":
		c.State, c.Detail, c.Fix = "fail", r.problem, r.fix
	case r.refusedAsNonMember && r.peers == 0:
		c.State, c.Detail = "fail", "peers claim that this node was removed from its network, but send no proof, so the node keeps running"
		c.Fix = "to join again, start formd with an empty --data and a new ticket: formd run --data DIR --join TICKET"
	case r.peers > 0:
		c.Detail = "connected to " + phrase.Count(r.peers, "node")
	case !r.expectsPeers():
		c.Detail, c.Fix = "this node is alone in its network", "to invite another node: form net invite --role node"
	case r.uptime < startupGrace && len(r.dialErrors) == 0 && (r.others > 0 || len(r.bootstrap) > 0):
		c.State, c.Detail = "warn", fmt.Sprintf("no other node has answered yet, after %s", r.uptime.Round(time.Second))
		c.Fix = "wait a few seconds and run form doctor again"
	default:
		c.Detail, c.Fix = r.explainAlone()
		c.State = "warn" // it may be the first or the last node of its network
		if r.uptime >= startupGrace && (r.joining || r.others > 0) {
			c.State = "fail"
		}
	}
	return c
}

// stateCheck reports whether the node makes decisions, and whether its log was damaged. waiting is
// how long it has made none, or 0. lost means that only a peer can restore missing state.
func stateCheck(how statesync.Recovery, lost bool, waiting time.Duration, peers int) api.Check {
	c := api.Check{Name: "state", State: "ok", Detail: "synchronised"}
	switch {
	case waiting == 0 && peers == 0:
		c.Detail = "no peer is connected: this node makes decisions from its own state"
	case waiting == 0:
	case waiting < startupGrace:
		c.State, c.Detail = "warn", fmt.Sprintf("synchronising for %s", waiting.Round(time.Second))
		c.Fix = "wait a few seconds and run form doctor again"
	case lost:
		c.State, c.Detail = "warn", fmt.Sprintf("not synchronised for %s: this node makes no decisions, and its VMs keep running", waiting.Round(time.Second))
		c.Fix = "a peer will restore what the state log lost; if this network has no other node left, remove state/resync below --data and restart formd"
	default:
		c.State, c.Detail = "warn", fmt.Sprintf("not synchronised for %s: this node makes no decisions, and its VMs keep running", waiting.Round(time.Second))
		c.Fix = "the node needs one peer that answers: see form peers; with --log-level debug, formd logs why comparisons fail"
	}
	if how == statesync.LogCut {
		c.State, c.Detail = "warn", c.Detail+"; the state log was damaged at startup, and its unreadable part was removed"
		c.Fix = cmp.Or(c.Fix, "check the disk under --data; form ls --attention tells if anything is still missing")
	}
	if how == statesync.LogRepaired {
		c.State, c.Detail = "warn", c.Detail+"; the state log was damaged at startup, and was repaired without loss"
		c.Fix = cmp.Or(c.Fix, "check the disk under --data")
	}
	return c
}

// From clockFailSkew on the check fails, because sessions and invites expire too early or late.
const clockFailSkew = 5 * time.Minute

// clockCheck compares wall clocks. If most peers differ, it blames this node.
func clockCheck(seen []peerReport, now time.Time, show func(stmt.Key) string) api.Check {
	c := api.Check{Name: "clock", State: "ok", Detail: "no peer to compare with"}
	off := lists.Filter(seen, func(w peerReport) bool { return w.skew.Abs() > maxClockSkew })
	if len(seen) > 0 {
		c.Detail = fmt.Sprintf("within %s of %s", maxClockSkew, phrase.Count(len(seen), "peer"))
	}
	if len(off) == 0 {
		return c
	}
	worst := slices.MaxFunc(off, func(a, b peerReport) int { return cmp.Compare(a.skew.Abs(), b.skew.Abs()) })
	here, there := clockTexts(now, worst.skew)
	c.State = "warn"
	c.Detail = fmt.Sprintf("this host's clock shows %s, and the clock of %s shows %s", here, show(worst.peer), there)
	c.Fix = "set the clock of that host: timedatectl set-ntp true"
	if 2*len(off) <= len(seen) {
		return c
	}
	if worst.skew.Abs() > clockFailSkew {
		c.State = "fail"
	}
	if len(seen) == 1 {
		c.Fix = "set the clock that is wrong: timedatectl set-ntp true"
		return c
	}
	c.Detail += fmt.Sprintf("; %d of %d peers differ, so this host's clock is wrong", len(off), len(seen))
	c.Fix = "set the clock of this host: timedatectl set-ntp true"
	return c
}

// dialCauses are the known reasons why a node gets no connection, the most telling first. libp2p keeps
// only the texts of their errors.
var dialCauses = []struct {
	matches     func(error) bool
	detail, fix string
}{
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
		if slices.ContainsFunc(r.dialErrors, cause.matches) {
			return detail + " (" + cause.detail + ")", cmp.Or(cause.fix, fix)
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
		refusals: node.RefusalReasons(), dialErrors: node.DialErrors(), uptime: time.Since(d.cfg.Started),
		refusedAsNonMember: d.cfg.Identity.Admission != nil && node.IsRefusedWith(codes.NodeNotMember),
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
