// Package doctor checks a running node for common problems, and says how to mend each. It changes nothing.
//
// Guarantees: nothing that an owner signs makes a check fail; such findings are warnings.
package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/node/self/offer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

// Planner is the part of *reconcile.Reconciler that tells whether the node decides, and on what.
type Planner interface {
	Deciding() bool
	Undecided() time.Duration
	WorldOf(*crdt.View) world.World
}

// Config has the parts that a Doctor looks at.
type Config struct {
	Settings       config.Config
	Identity       *identity.Identity
	Ticket         *identity.PublishedTicket
	State          *statesync.Replica
	Membership     *membership.Own
	Node           *p2p.Node
	Prober         *reconcile.Prober
	Planner        Planner
	Warnings       func() []string // of the start
	VoteWriteError func() string   // why lease votes cannot be written; empty if they can

	// These parts check themselves.
	ConfidentialCheck, MeshCheck func() api.Check
	NameChecks                   func() []api.Check // of DNS and certificates

	// OnClockSkew is called when a peer's clock starts to differ or agrees again.
	OnClockSkew func(p peer.ID, here, there string, differs bool)
	Started     time.Time
	Now         func() time.Time // the host's wall clock
	Logger      *slog.Logger
}

// Doctor is safe for concurrent use.
type Doctor struct {
	cfg    Config
	clocks *clockWatch
}

// New checks nothing yet.
func New(c Config) *Doctor {
	d := &Doctor{cfg: c}
	d.clocks = &clockWatch{peers: c.Node.PeerInfo, now: c.Now, log: c.Logger,
		onChange: c.OnClockSkew, ask: func(ctx context.Context, p peer.ID) (time.Duration, error) {
			w, err := d.askPeer(ctx, p, false)
			return w.skew, err
		}}
	return d
}

// Check runs all checks. It asks some peers, which may take five seconds.
func (d *Doctor) Check(ctx context.Context) []api.Check {
	if wakeup.IsClosed(d.cfg.State.YieldedToTwin()) {
		// This host is a twin that has left the network. The usual advice for a node without peers,
		// to wait or to forget the node, would harm the original.
		return twinChecks(d.cfg.State, d.cfg.Identity.NodeKey(), nil)
	}
	var out []api.Check
	add := func(name, state, detail, fix string) {
		out = append(out, api.Check{Name: name, State: state, Detail: detail, Fix: fix})
	}
	for _, w := range d.cfg.Warnings() {
		detail, fix := api.SplitWarning(w)
		add("start", "warn", detail, fix)
	}
	if len(out) == 0 {
		add("start", "ok", "no warning", "")
	}
	if d.cfg.Settings.RunsQEMU() {
		out = append(out, offer.ToolChecks()...)
	}
	out = append(out, d.cfg.ConfidentialCheck())
	show, at := d.cfg.State.View().ShowNode, d.readConnectivity()
	if at.problem == "" { // otherwise that problem already explains why the node makes no decisions
		out = append(out, stateCheck(d.cfg.State.Recovered(), d.cfg.State.HasLostState(), d.cfg.Planner.Undecided(), at.peers))
	}
	out = append(out, peersCheck(at))
	dead := d.cfg.Prober.Dead()
	seen := d.askPeers(ctx, dead)
	out = append(out, syncCheck(d.cfg.State.Lag(), at.peers, at.uptime), clockCheck(seen, d.cfg.Now(), show))
	if at.problem == "" { // otherwise no node is expected to answer
		out = append(out, reachabilityCheck(dead, len(d.cfg.State.View().Nodes())-1, seen, show))
		out = append(out, linksCheck(d.cfg.Prober.Links(), func(k stmt.Key) bool { return d.cfg.Prober.Live(k) == "alive" }, show))
	}
	if why := d.cfg.VoteWriteError(); why != "" {
		add("votes", "fail", "cannot write lease votes, so this node grants no leases, and replicas with PARTITION fence that need its vote pause: "+why,
			"free some space or repair the disk under --data; formd recovers without a restart")
	}
	if ids := slices.Sorted(maps.Keys(d.cfg.State.OmittedInstances())); len(ids) > 0 {
		add("left out", "warn", phrase.Count(len(ids), "instance")+" began a new epoch that left out a concurrent change",
			"the owner can see such a change with form inspect "+ids[0]+", and repeat it if it is still wanted")
	}
	out = append(out, twinChecks(d.cfg.State, d.cfg.Identity.NodeKey(), dead)...)
	if list := d.cfg.State.Equivocations(); len(list) > 0 {
		out = append(out, equivocationCheck(list, d.cfg.Identity.NodeKey(), d.cfg.Now(), show))
	}
	if gone := d.cfg.State.Forgotten(); len(gone) > 0 {
		add("forgotten", "warn", fmt.Sprintf("dead for a week and no longer counted: %s", membership.SummariseKeys(gone, stmt.Key.String)),
			forgetFix(gone[0].String())+" (on a node that has the root key, or with its operator's key)")
	}
	if d.cfg.Planner.Deciding() {
		out = append(out, swarmChecks(d.cfg.Planner.WorldOf(d.cfg.State.View()), d.cfg.State.ClosedOwners(), show)...)
	}
	out = append(out, d.publicChecks()...)
	out = append(out, d.cfg.MeshCheck())
	out = append(out, diskChecks(d.cfg.Settings.Data)...)
	out = append(out, d.cfg.NameChecks()...)
	if d.cfg.Identity.RootKey != nil {
		add("root key", "ok", "this node has the network's root key in "+d.cfg.Settings.Data+"/root.key", "keep a copy of it in a safe place")
	}
	if d.cfg.Identity.Password().IsSet() {
		add("password", "ok", fmt.Sprintf("the node's keys open with the password in %s", d.cfg.Identity.Password()), "")
	}
	return out
}

// equivocationFailPeriod is how long the check fails after this node's own equivocation was found.
// A twin that is still running keeps failing the node key check.
const equivocationFailPeriod = 15 * time.Minute

// equivocationCheck reports one case: this node's, else another node's, else an owner's.
func equivocationCheck(list []crdt.Equivocation, self stmt.Key, now time.Time, show func(stmt.Key) string) api.Check {
	rank := func(e crdt.Equivocation) int {
		switch {
		case e.Author == self:
			return 0
		case e.Kind != stmt.KindSpec:
			return 1
		}
		return 2
	}
	e := slices.MinFunc(list, func(a, b crdt.Equivocation) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), b.FoundAt.Compare(a.FoundAt))
	})
	c := api.Check{Name: "equivocation", State: "warn"}
	c.Detail = fmt.Sprintf("%s signed two different %s statements for one version (epoch %d, seq %d), found %s ago",
		show(e.Author), e.Kind, e.Epoch, e.Seq, plan.FormatDuration(now.Sub(e.FoundAt)))
	if len(list) > 1 {
		c.Detail += fmt.Sprintf("; %d more are known", len(list)-1)
	}
	switch {
	case rank(e) == 0 && now.Sub(e.FoundAt) > equivocationFailPeriod:
		c.Fix = "if another host ran with this node's key at that time and has been stopped, there is nothing left to do"
	case rank(e) == 0:
		c.State, c.Fix = "fail", "another host runs with this node's key or with a copy of --data: stop one of them and give it an empty --data"
	case rank(e) == 1:
		c.Fix = "two hosts used its key, or it is dishonest: ask its operator, or run form node forget " + show(e.Author) + " on a node that has the root key"
	default:
		c.Fix = "the owner's next form update resolves this; a device that was restored from a backup needs nothing else"
	}
	return c
}

// syncWarnAfter is the tolerated gap between anti-entropy sessions, which run every 20 s or so.
const syncWarnAfter = 3 * time.Minute

// syncCheck reports whether this node has the same statements as its peers.
func syncCheck(l statesync.Lag, peers int, up time.Duration) api.Check {
	c := api.Check{Name: "sync", State: "ok"}
	switch {
	case l.Behind:
		c.State, c.Detail = "fail", "cannot write the state log, so this node acknowledges no changes"
		c.Fix = "free some space or repair the disk under --data; formd recovers without a restart"
	case peers == 0:
		c.Detail = "no peer to compare the state with"
	case l.Last < 0 && up < startupGrace:
		c.Detail = "the first comparison with a peer is under way"
	case l.Last < 0 || l.Last > syncWarnAfter:
		c.State, c.Detail = "warn", "no peer has answered a comparison yet"
		if l.Last >= 0 {
			c.Detail = fmt.Sprintf("the last comparison with a peer was %s ago", l.Last.Round(time.Second))
		}
		c.Fix = "form peers shows the connections; with --log-level debug, formd logs why comparisons fail"
	case l.Differ > 0:
		c.State = "warn"
		c.Detail = fmt.Sprintf("the view has differed from %d of %d peers for %s", l.Differ, l.Peers, l.For.Round(time.Second))
		c.Fix = "nodes of the same version should agree: compare versions with form node ls; the log lists refused statements and the reasons"
	default:
		c.Detail = fmt.Sprintf("compared with %d peers, the last time %s ago", l.Peers, l.Last.Round(time.Second))
	}
	return c
}

// peerReport is a peer's answer to askPeer.
type peerReport struct {
	peer stmt.Key
	skew time.Duration     // its wall clock minus ours
	live map[stmt.Key]bool // whether it finds each node alive; nil if it was not asked
}

// Limits for asking peers.
const (
	maxAskedPeers  = 16
	askTimeout     = 5 * time.Second
	maxAnswerBytes = 4 << 20
	// maxClockSkew is the skew that invites, sessions and logs still tolerate. Peers report their
	// time to the second.
	maxClockSkew = 30 * time.Second
)

// askPeers asks some connected nodes for their time. If any node is dead, it also asks which nodes
// they find alive. It omits peers that do not answer.
func (d *Doctor) askPeers(ctx context.Context, dead map[stmt.Key]time.Duration) []peerReport {
	peers := d.cfg.Node.Peers()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var mu sync.Mutex
	var out []peerReport
	var all sync.WaitGroup
	for _, p := range peers[:min(len(peers), maxAskedPeers)] {
		all.Go(func() {
			w, err := d.askPeer(ctx, p, len(dead) > 0)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out = append(out, w)
		})
	}
	all.Wait()
	slices.SortFunc(out, func(a, b peerReport) int { return a.peer.Compare(b.peer) })
	return out
}

func (d *Doctor) askPeer(ctx context.Context, p peer.ID, nodes bool) (w peerReport, err error) {
	if w.peer, err = stmt.KeyOfPeerID(string(p)); err != nil {
		return w, err
	}
	c := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return d.cfg.Node.Open(ctx, p, api.Proto)
	}}}
	defer c.CloseIdleConnections()
	path := "/v1/health"
	if nodes {
		path = "/v1/nodes"
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://peer"+path, nil)
	if err != nil {
		return w, err
	}
	began := time.Now()
	wall := d.cfg.Now()
	res, err := c.Do(req)
	if err != nil {
		return w, err
	}
	defer res.Body.Close()
	took := time.Since(began)
	at, err := http.ParseTime(res.Header.Get("Date"))
	if err != nil {
		return w, fmt.Errorf("time of %s: %w", p, err)
	}
	// Date is truncated to the second, so the middle of that second is the best estimate.
	w.skew = at.Add(time.Second / 2).Sub(wall.Add(took / 2))
	if !nodes {
		return w, nil
	}
	if res.StatusCode != http.StatusOK {
		return w, errors.New(res.Status)
	}
	var list []api.Node
	if err := json.NewDecoder(io.LimitReader(res.Body, maxAnswerBytes)).Decode(&list); err != nil {
		return w, err
	}
	w.live = map[stmt.Key]bool{}
	for _, n := range list {
		w.live[n.Key] = n.Live == "alive"
	}
	return w, nil
}

// reachabilityCheck distinguishes nodes that are down from nodes that only this one cannot reach.
// members is the number of other nodes.
func reachabilityCheck(dead map[stmt.Key]time.Duration, members int, seen []peerReport, show func(stmt.Key) string) api.Check {
	for _, w := range seen { // a peer that has just answered is not dead
		if _, was := dead[w.peer]; was {
			dead = maps.Clone(dead)
			delete(dead, w.peer)
		}
	}
	if len(dead) == 0 {
		return api.Check{Name: "nodes", State: "ok", Detail: "every node that this node probes answers"}
	}
	silent := slices.SortedFunc(maps.Keys(dead), stmt.Key.Compare)
	var cut []string
	var firstCut stmt.Key
	for _, k := range silent {
		if i := slices.IndexFunc(seen, func(w peerReport) bool { return w.live[k] }); i >= 0 {
			firstCut = cmp.Or(firstCut, k)
			cut = append(cut, fmt.Sprintf("%s (reached by %s)", show(k), show(seen[i].peer)))
		}
	}
	if len(cut) == 0 && len(dead) > members/2 {
		return api.Check{Name: "nodes", State: "warn",
			Detail: fmt.Sprintf("no answer from %d of %s: this host may be the one that is cut off", len(dead), phrase.Count(members, "other node")),
			Fix:    "check this host's network first, then formd on the other hosts"}
	}
	if len(cut) == 0 {
		return api.Check{Name: "nodes", State: "warn", Detail: "no answer from " + membership.SummariseKeys(silent, show),
			Fix: "start formd there again; " + forgetFix(show(silent[0]))}
	}
	return api.Check{
		Name: "nodes", State: "warn",
		Detail: fmt.Sprintf("this node cannot reach %s that others can: %s", phrase.Count(len(cut), "node"), strings.Join(cut[:min(len(cut), 3)], ", ")),
		Fix:    routesFix(show(firstCut)),
	}
}

func forgetFix(node string) string {
	return fmt.Sprintf("if %[1]s will not return: form node forget %[1]s", node)
}

func routesFix(node string) string {
	return "check the routes and firewalls between this host and the addresses that form node status " + node + " shows"
}
