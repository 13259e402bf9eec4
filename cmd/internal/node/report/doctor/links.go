package doctor

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
)

// A link is bad if it has at least minLinkProbes probes and one in badProbeRatio is lost or slow.
const (
	minLinkProbes = 6
	badProbeRatio = 4
)

// linksCheck checks the links to live nodes. A broken or bad link moves no replica, because other
// nodes still reach the node, but users notice it.
func linksCheck(links map[stmt.Key]reconcile.Link, alive func(stmt.Key) bool, show func(stmt.Key) string) api.Check {
	var cut, bad []stmt.Key
	probed := 0
	var sum reconcile.Link
	for k, l := range links {
		if !alive(k) {
			continue // reachabilityCheck reports this node, now or soon
		}
		probed++
		switch {
		case l.Cut:
			cut = append(cut, k)
		case l.Probes >= minLinkProbes && badProbeRatio*(l.Lost+l.Slow) >= l.Probes:
			bad = append(bad, k)
			sum.Probes, sum.Lost, sum.Slow = sum.Probes+l.Probes, sum.Lost+l.Lost, sum.Slow+l.Slow
		}
	}
	slices.SortFunc(cut, stmt.Key.Compare)
	slices.SortFunc(bad, stmt.Key.Compare)
	c := api.Check{Name: "links", State: "ok", Detail: "good links to " + phrase.Count(probed, "node")}
	if probed == 0 {
		c.Detail = "no other node to probe"
	}
	own := probed > 2 && 2*(len(cut)+len(bad)) > probed
	switch {
	case len(cut) > 0:
		c.State, c.Detail = "warn", fmt.Sprintf("no answer on the direct path to %s, which other nodes reach", membership.SummariseKeys(cut, show))
		c.Fix = routesFix(show(cut[0]))
	case len(bad) > 0:
		c.State, c.Detail = "warn", fmt.Sprintf("bad links to %s: of the last %s, %d got no answer and %d took more than a second",
			membership.SummariseKeys(bad, show), phrase.Count(sum.Probes, "probe"), sum.Lost, sum.Slow)
		c.Fix = "look for packet loss between the hosts with ping or mtr; form peers shows the round-trip times"
	}
	if own {
		c.Detail += fmt.Sprintf("; %d of %d links are affected, so the cause may be this host", len(cut)+len(bad), probed)
		c.Fix = "check this host's network first: its load, cable, interface errors (ip -s link) and packet loss (ping, mtr)"
	}
	return c
}
