package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// Doctor looks for what commonly goes wrong.
func (h *hostInfo) Doctor(ctx context.Context) []api.Check {
	if done(h.state.GaveWay()) {
		// A copy has left the network. What helps a node that lost its peers would harm the
		// original: to wait, or to have the node forgotten.
		return keyChecks(h.state, h.id.self(), nil)
	}
	var out []api.Check
	add := func(name, state, detail, fix string) {
		out = append(out, api.Check{Name: name, State: state, Detail: detail, Fix: fix})
	}
	for _, w := range h.warnings {
		detail, fix, _ := strings.Cut(w, "; ")
		add("start", "warn", detail, fix)
	}
	if len(out) == 0 {
		add("start", "ok", "no warning", "")
	}
	if h.cfg.VMDriver == fogvm.DriverQEMU {
		out = append(out, toolChecks()...)
	}
	show, at := h.state.View().ShowNode, h.reached()
	if at.trouble == "" { // else it is why nothing is decided
		out = append(out, stateCheck(h.state.Recovered(), h.state.Lost(), h.rec.Undecided(), at.peers))
	}
	out = append(out, peersCheck(at))
	dead := h.prober.Dead()
	seen := h.askPeers(ctx, dead)
	out = append(out, lagCheck(h.state.Lag(), at.peers, at.up), clockCheck(seen, h.now(), show))
	if at.trouble == "" { // else nobody is to answer
		out = append(out, reachCheck(dead, len(h.state.View().Nodes())-1, seen, show))
		out = append(out, linksCheck(h.prober.Links(), func(k stmt.Key) bool { return h.prober.Live(k) == "alive" }, show))
	}
	if why := h.unkept(); why != "" {
		add("votes", "fail", "the votes on leases cannot be written, so this node grants none, and replicas under PARTITION fence that need its vote pause: "+why,
			"free some space or repair the disk under --data; formd goes on by itself")
	}
	if n := len(h.state.OmittedInstances()); n > 0 {
		add("left out", "warn", fmt.Sprintf("%d instances began a new epoch without some change that was made at the same time", n),
			"form manage inspect INSTANCE shows what; make it again if it is still wanted")
	}
	out = append(out, keyChecks(h.state, h.id.self(), dead)...)
	if list := h.state.Equivocations(); len(list) > 0 {
		out = append(out, equivocationCheck(list, h.id.self(), h.now(), show))
	}
	if gone := h.state.Forgotten(); len(gone) > 0 {
		add("forgotten", "warn", fmt.Sprintf("dead for a week, and counted no more: %s", someKeys(gone, stmt.Key.String)),
			"if it is gone for good: form node forget PEER-ID, on a node with the root key or with its operator's key")
	}
	if h.rec.Deciding() {
		out = append(out, swarmChecks(h.rec.WorldOf(h.state.View()), h.state.ClosedOwners(), show)...)
	}
	out = append(out, h.mesh.check())
	out = append(out, diskChecks(h.cfg.Data)...)
	if h.mesh.names != nil {
		out = append(out, h.mesh.names.doctor())
	}
	if s := h.sites(); s != nil && s.certificates != nil && !done(s.ended) {
		out = append(out, s.certificatesCheck())
	}
	if h.id.RootKey != nil {
		add("root key", "ok", "this node holds the network's root key in "+h.cfg.Data+"/root.key", "keep a copy of it in a safe place")
	}
	return out
}

// proofFresh is for how long this node fails after it was found to have signed two contents
// for one thing: what is wrong still shows in the check of the node's key.
const proofFresh = 15 * time.Minute

// equivocationCheck names who has signed two contents for one thing: this node
// first, then other nodes, then owners.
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
	c.Detail = fmt.Sprintf("%s has signed two different %s statements under one number (epoch %d, seq %d), found %s ago", show(e.Author), e.Kind, e.Epoch, e.Seq, plan.Lasting(now.Sub(e.FoundAt)))
	if len(list) > 1 {
		c.Detail += fmt.Sprintf("; %d others are known", len(list)-1)
	}
	switch {
	case rank(e) == 0 && now.Sub(e.FoundAt) > proofFresh:
		c.Fix = "if another machine ran with this node's key then, and is stopped now, there is nothing left to do"
	case rank(e) == 0:
		c.State, c.Fix = "fail", "another machine runs with this node's key, or with a copy of --data: stop one of them, and give it an empty --data"
	case rank(e) == 1:
		c.Fix = "its key was used twice, or it lies: ask its operator, or form node forget NODE on a node with the root key"
	default:
		c.Fix = "the owner's next form manage update ends it; a device that was restored from a backup needs nothing else"
	}
	return c
}

// lagLate is after how long without a session doctor warns; they are held every
// twenty seconds or so.
const lagLate = 3 * time.Minute

// lagCheck says whether this node has what others have.
func lagCheck(l crdt.Lag, peers int, up time.Duration) api.Check {
	c := api.Check{Name: "sync", State: "ok"}
	switch {
	case l.Behind:
		c.State, c.Detail = "fail", "the state log cannot be written: nothing is acknowledged"
		c.Fix = "free some space or repair the disk under --data; formd goes on by itself"
	case peers == 0:
		c.Detail = "nobody to compare with"
	case l.Last < 0 && up < startTime:
		c.Detail = "the first comparison with a peer is under way"
	case l.Last < 0 || l.Last > lagLate:
		c.State, c.Detail = "warn", "no peer has answered a comparison yet"
		if l.Last >= 0 {
			c.Detail = fmt.Sprintf("the last comparison with a peer was %s ago", l.Last.Round(time.Second))
		}
		c.Fix = "form peers shows who is connected; the log of formd (--log-level debug) says why sessions fail"
	case l.Differ > 0:
		c.State = "warn"
		c.Detail = fmt.Sprintf("the view differs from %d of %d peers for %s", l.Differ, l.Peers, l.For.Round(time.Second))
		c.Fix = "nodes of one version agree: compare versions by form node ls; the log names refused statements with their reason"
	default:
		c.Detail = fmt.Sprintf("compared with %d peers, the last time %s ago", l.Peers, l.Last.Round(time.Second))
	}
	return c
}

// witness is what one peer says when it is asked.
type witness struct {
	peer stmt.Key
	skew time.Duration     // its wall clock minus ours
	live map[stmt.Key]bool // the nodes it finds alive; nil when it was not asked
}

// Bounds of asking peers.
const (
	askMost    = 16
	askTimeout = 5 * time.Second
	askBytes   = 4 << 20
	// skewMost is more than an invite, a session or a log can bear well. The
	// peers' clocks are told to the second.
	skewMost = 30 * time.Second
)

// askPeers asks some connected nodes for their time, and, when nodes are dead for
// this one, whom they find alive. Who does not answer is left out.
func (h *hostInfo) askPeers(ctx context.Context, dead map[stmt.Key]time.Duration) []witness {
	peers := h.node.Peers()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var mu sync.Mutex
	var out []witness
	var all sync.WaitGroup
	for _, p := range peers[:min(len(peers), askMost)] {
		all.Go(func() {
			w, err := h.ask(ctx, p, len(dead) > 0)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out = append(out, w)
		})
	}
	all.Wait()
	slices.SortFunc(out, func(a, b witness) int { return a.peer.Compare(b.peer) })
	return out
}

func (h *hostInfo) ask(ctx context.Context, p peer.ID, nodes bool) (w witness, err error) {
	if w.peer, err = stmt.KeyOfPeerID(string(p)); err != nil {
		return w, err
	}
	c := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return h.node.Open(ctx, p, api.Proto)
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
	wall := h.now()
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
	// Date is cut to the second: the middle of it is the best guess.
	w.skew = at.Add(time.Second / 2).Sub(wall.Add(took / 2))
	if !nodes {
		return w, nil
	}
	if res.StatusCode != http.StatusOK {
		return w, errors.New(res.Status)
	}
	var list []api.Node
	if err := json.NewDecoder(io.LimitReader(res.Body, askBytes)).Decode(&list); err != nil {
		return w, err
	}
	w.live = map[stmt.Key]bool{}
	for _, n := range list {
		w.live[n.Key] = n.Live == "alive"
	}
	return w, nil
}

// reachCheck tells nodes that are down from those that only this one cannot
// reach. members are the other nodes of the network.
func reachCheck(dead map[stmt.Key]time.Duration, members int, seen []witness, show func(stmt.Key) string) api.Check {
	for _, w := range seen { // a peer that answers this question is not dead any more
		if _, was := dead[w.peer]; was {
			dead = maps.Clone(dead)
			delete(dead, w.peer)
		}
	}
	if len(dead) == 0 {
		return api.Check{Name: "nodes", State: "ok", Detail: "every watched node answers"}
	}
	var cut []string
	for _, k := range slices.SortedFunc(maps.Keys(dead), stmt.Key.Compare) {
		if i := slices.IndexFunc(seen, func(w witness) bool { return w.live[k] }); i >= 0 {
			cut = append(cut, fmt.Sprintf("%s (%s does)", show(k), show(seen[i].peer)))
		}
	}
	if len(cut) == 0 && len(dead) > members/2 {
		return api.Check{Name: "nodes", State: "warn", Detail: fmt.Sprintf("no answer from %d of %s: this machine may be the one that is cut off", len(dead), counted(members, "other node")),
			Fix: "check this machine's network first; then formd on the others"}
	}
	if len(cut) == 0 {
		return api.Check{Name: "nodes", State: "warn", Detail: "no answer from " + someKeys(slices.SortedFunc(maps.Keys(dead), stmt.Key.Compare), show),
			Fix: "start formd there again; for a machine that is gone for good: form node forget NODE"}
	}
	return api.Check{
		Name: "nodes", State: "warn", Detail: fmt.Sprintf("this node does not reach %s that others reach: %s", counted(len(cut), "node"), strings.Join(cut[:min(len(cut), 3)], ", ")),
		Fix: "check routes and firewalls between this machine and the addresses that form node status NODE shows",
	}
}

// diskChecks looks at the file systems that the node writes to.
func diskChecks(data string) (out []api.Check) {
	var seen []unix.Fsid
	for _, d := range []struct{ name, path, fix string }{
		{"disk", data, "free some space, or move --data"},
		{"disk state", filepath.Join(data, "state"), "free some space: without it nothing is acknowledged"},
		{"disk packs", filepath.Join(data, "store"), "form pack rm what is not needed, or give the store more space"},
		{"disk vms", filepath.Join(data, "vms"), "remove instances, or give the VMs' disks more space"},
	} {
		var fs unix.Statfs_t
		err := unix.Statfs(d.path, &fs)
		if errors.Is(err, unix.ENOENT) && d.path == data {
			return []api.Check{{
				Name: d.name, State: "fail", Detail: data + " is gone, with this node's key and disks",
				Fix: "mount it again and restart formd; if it was deleted, restart with a ticket, or formd makes a new network: formd run --join TICKET",
			}}
		}
		if errors.Is(err, unix.ENOENT) || err == nil && slices.Contains(seen, fs.Fsid) {
			continue // made when it is needed, or told already
		}
		seen = append(seen, fs.Fsid)
		if err == nil && fs.Files > 0 && fs.Ffree < fewFiles { // some file systems have no bound, and say 0
			out = append(out, filesCheck(d.name, d.path, fs.Files))
			continue
		}
		out = append(out, diskCheck(d.name, d.path, d.fix, fs.Bavail*uint64(fs.Bsize), err))
	}
	return out
}

// fewFiles is when doctor says that a file system can hold no more files.
const fewFiles = 64

// filesCheck is about a file system that has room and no inode left for another file.
func filesCheck(name, path string, most uint64) api.Check {
	return api.Check{
		Name: name, State: "fail", Detail: fmt.Sprintf("the file system of %s holds as many files as it can, %d, whatever room is free", path, most),
		Fix: "delete small files on it: df -i shows how many it has",
	}
}

func diskCheck(name, path, fix string, free uint64, err error) api.Check {
	switch {
	case err != nil:
		return api.Check{Name: name, State: "fail", Detail: err.Error(), Fix: "repair the disk or its mount"}
	case free < fullDisk:
		return api.Check{Name: name, State: "fail", Detail: fmt.Sprintf("%d MiB free under %s", free>>20, path), Fix: fix}
	case free < lowDisk:
		return api.Check{Name: name, State: "warn", Detail: fmt.Sprintf("%d MiB free under %s", free>>20, path), Fix: fix}
	}
	return api.Check{Name: name, State: "ok", Detail: fmt.Sprintf("%d GiB free under %s", free>>30, path)}
}

// fullDisk is when doctor says that a disk is full, in bytes.
const fullDisk = 64 << 20
