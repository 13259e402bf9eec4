package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// startTime is how long a node may take to find the others and to synchronise: until
// then nothing is wrong that passes by itself.
const startTime = 45 * time.Second

// reached is what a node knows of the others in its network.
type reached struct {
	peers     int      // connected nodes
	others    int      // nodes in the state
	hosts     []string // where the ticket and --bootstrap name others
	forgotten bool     // peers say that it was taken out of the network, and prove nothing
	joining   bool     // it has a ticket, and no peer has ever admitted it
	trouble   string   // why it is no member
	fix       string   // of trouble
	up        time.Duration
}

// forgotten says whether peers refuse this node as no member.
func (h *hostInfo) forgotten() bool {
	return h.id.Admission != nil && slices.ContainsFunc(h.node.RefusedBy(), func(reason string) bool { return strings.Contains(reason, noMember) })
}

func (h *hostInfo) reached() reached {
	trouble, fix := h.standing.trouble()
	return reached{
		trouble: trouble, fix: fix, joining: h.standing.awaits.Load(),
		peers: len(h.node.Peers()), others: otherNodes(h.state.View(), h.id.self()), hosts: h.id.hosts(),
		forgotten: h.forgotten(), up: time.Since(h.started),
	}
}

func peersCheck(r reached) api.Check {
	c := api.Check{Name: "peers", State: "ok"}
	switch {
	case r.trouble != "":
		c.State, c.Detail, c.Fix = "fail", r.trouble, r.fix
	case r.forgotten && r.peers == 0:
		c.State, c.Detail = "fail", "peers say that this node was taken out of its network, without a proof: it goes on"
		c.Fix = "to join again, start formd with an empty --data and a new ticket: formd run --data DIR --join TICKET"
	case r.peers > 0:
		c.Detail = "connected to " + counted(r.peers, "node")
	case r.others <= 0 && len(r.hosts) == 0:
		c.Detail, c.Fix = "this node is alone in its network", "invite another: form net invite"
	case r.up < startTime:
		c.State, c.Detail = "warn", fmt.Sprintf("no other node has answered yet, since %s", r.up.Round(time.Second))
		c.Fix = "wait for some seconds, and run form doctor again"
	case r.others <= 0:
		c.State = "warn" // it may be the last node of its network
		if r.joining {
			c.State = "fail"
		}
		c.Detail = "no other node answers at the addresses that the ticket or --bootstrap names: " + strings.Join(r.hosts[:min(len(r.hosts), 4)], ", ")
		c.Fix = "check that formd runs there and that its port is reachable from here; if they are gone, restart with a new ticket: formd run --join TICKET"
	default:
		c.State, c.Detail = "fail", "no connection to any of "+counted(r.others, "other node")
		c.Fix = "check the network and that their ports are reachable"
	}
	return c
}

// stateCheck says whether the node may decide yet, and what its start lost. waiting is
// for how long it has not decided; 0: it does. lost: what it had is not whole, so only
// a peer can end that.
func stateCheck(how crdt.Recovery, lost bool, waiting time.Duration, peers int) api.Check {
	c := api.Check{Name: "state", State: "ok", Detail: "synchronised"}
	switch {
	case waiting == 0 && peers == 0:
		c.Detail = "no peer is connected: this node decides by its own state"
	case waiting == 0:
	case waiting < startTime:
		c.State, c.Detail = "warn", fmt.Sprintf("synchronising, since %s", waiting.Round(time.Second))
		c.Fix = "wait for some seconds, and run form doctor again"
	case lost:
		c.State, c.Detail = "warn", fmt.Sprintf("not synchronised for %s: nothing is decided, VMs run on", waiting.Round(time.Second))
		c.Fix = "a peer brings back what the state log lost; if no other node of this network is left, remove state/resync below --data, and restart"
	default:
		c.State, c.Detail = "warn", fmt.Sprintf("not synchronised for %s: nothing is decided, VMs run on", waiting.Round(time.Second))
		c.Fix = "it needs one peer that answers: form peers; the log of formd (--log-level debug) says why sessions fail"
	}
	if how == crdt.LogCut {
		c.State, c.Detail = "warn", c.Detail+"; the log was damaged when this node started, and cut"
		c.Fix = cmp.Or(c.Fix, "check the disk under --data; peers have brought back what was lost")
	}
	return c
}

// clockFail is from when a wrong clock is a fault and no mere difference: sessions and
// invites end too early or too late by it.
const clockFail = 5 * time.Minute

// clockCheck compares wall clocks. When most peers are off, this node is.
func clockCheck(seen []witness, now time.Time, show func(stmt.Key) string) api.Check {
	c := api.Check{Name: "clock", State: "ok", Detail: "no peer to compare with"}
	var off []witness
	for _, w := range seen {
		if w.skew.Abs() > skewMost {
			off = append(off, w)
		}
	}
	if len(seen) > 0 {
		c.Detail = fmt.Sprintf("within %s of %s", skewMost, counted(len(seen), "peer"))
	}
	if len(off) == 0 {
		return c
	}
	worst := slices.MaxFunc(off, func(a, b witness) int { return cmp.Compare(a.skew.Abs(), b.skew.Abs()) })
	here, there := clockTexts(now, worst.skew)
	c.State = "warn"
	c.Detail = fmt.Sprintf("this machine's clock says %s, that of %s %s", here, show(worst.peer), there)
	c.Fix = "set the clock of that machine: timedatectl set-ntp true"
	if 2*len(off) <= len(seen) {
		return c
	}
	if worst.skew.Abs() > clockFail {
		c.State = "fail"
	}
	if len(seen) == 1 {
		c.Fix = "set the clock that is wrong: timedatectl set-ntp true"
		return c
	}
	c.Detail += fmt.Sprintf("; %d of %d peers differ, so this machine's is wrong", len(off), len(seen))
	c.Fix = "set the clock of this machine: timedatectl set-ntp true"
	return c
}
