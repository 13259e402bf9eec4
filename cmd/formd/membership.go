package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// reportRemoval waits until this node is removed, and then writes that to the log and the history.
func (d *formd) reportRemoval(ctx context.Context) {
	if !wakeup.Wait(ctx, d.membership.Removed()) {
		return
	}
	detail, fix := d.membership.DescribeProblem()
	d.log.Error(detail, "fix", fix)
	about := strings.TrimPrefix(detail, "this node ")
	if about == detail {
		about = "is no longer in its network: " + detail
	}
	d.recorder.Record(history.PastEvent{Kind: events.KindRemoved, Text: about + "; " + fix})
}

// waitUntilAdmitted waits while this node is removed or barred. It returns false if ctx ends first.
func (d *formd) waitUntilAdmitted(ctx context.Context) bool {
	excluded := func() bool { return d.membership.IsBarred() || wakeup.IsClosed(d.membership.Removed()) }
	if !excluded() {
		return true
	}
	detail, fix := d.membership.DescribeProblem()
	if !wakeup.IsClosed(d.membership.Removed()) { // otherwise reportRemoval logs it
		d.log.Error(detail, "fix", fix)
	}
	fmt.Fprintf(d.stderr, "formd: not ready: %s; %s\n", detail, fix)
	// systemd would kill a service that never reports ready, and then doctor could not be asked.
	d.notifySystemd("STATUS=not ready: " + detail + "\n" + daemon.SdNotifyReady)
	for excluded() {
		if !wakeup.Sleep(ctx, membership.PollInterval) {
			return false
		}
	}
	d.notifySystemd("STATUS=")
	return true
}

// peerSearchTimeout is how long a starting node looks for known nodes before it reports ready
// without them. A node without any peer counts as synchronised by then.
const peerSearchTimeout = 6 * time.Second

// findMembers waits until this node has synchronised with another node, if it knows of any. It
// returns the number of other nodes, or 0 if none answers.
func (d *formd) findMembers(ctx context.Context) int {
	if !d.knowsOtherNodes() {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, peerSearchTimeout)
	defer cancel()
	wakeup.Wait(ctx, d.state.Synced(0))
	if peers := len(d.node.Peers()); peers > 0 {
		return max(peers, membership.CountOtherNodes(d.state.View(), d.id.NodeKey()))
	}
	return 0
}

func (d *formd) knowsOtherNodes() bool {
	return len(d.id.BootstrapAddrs()) > 0 || membership.CountOtherNodes(d.state.View(), d.id.NodeKey()) > 0
}

// isCutOff reports whether other nodes exist but none is connected.
func (d *formd) isCutOff() bool { return len(d.node.Peers()) == 0 && d.knowsOtherNodes() }

// isSynchronised reports whether this node decides with the state of its network. A node that
// reaches no other node decides too, but only with its own state.
func (d *formd) isSynchronised() bool {
	alone := len(d.node.Peers()) == 0 && membership.CountOtherNodes(d.state.View(), d.id.NodeKey()) > 0
	return d.rec.Deciding() && !d.membership.AwaitsAdmission() && !alone
}

// reportAlone tells why a node that starts has found no other, unless it expects none.
func (d *formd) reportAlone() {
	if why := d.doctor.DescribeAlone(); why != "" {
		fmt.Fprintln(d.stderr, "formd: "+why)
	}
	if !d.knowsOtherNodes() {
		return
	}
	tried := d.id.BootstrapAddrs()
	if len(tried) == 0 {
		tried = membership.KnownAddrs(d.state.View(), d.id.NodeKey())
	}
	d.log.Warn("no other node of the network answers; this node keeps trying", "tried", strings.Join(tried, " "))
}

func (d *formd) isAlive(k stmt.Key) bool { return d.prober.Live(k) == "alive" }
