package proc

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/des"
)

// Timeouts outside faults. They are generous, because a busy host starts slowly.
const (
	startLimit = 2 * time.Minute
	meetLimit  = 2 * time.Minute
	calmLimit  = 2 * time.Minute
	bootLimit  = 10 * time.Minute // for VMs, which may be emulated
	pollEvery  = 500 * time.Millisecond
)

// Run carries out a plan. It returns an error if it could not; broken invariants are in the result.
// If ctx ends, the result covers the run up to then. In every case Run removes all that it created.
func Run(ctx context.Context, cfg Config) (res *Result, err error) {
	if err := Refuse(cfg.Plan, cfg.tierName()); err != nil {
		return nil, err
	}
	if err := checkPrerequisites(cfg); err != nil {
		return nil, err
	}
	if cfg.Note == nil {
		cfg.Note = func(string, ...any) {}
	}
	swept, err := sweepAbandoned(ctx)
	for _, id := range swept {
		cfg.Note("cleaned up after the killed run %s", id)
	}
	if err != nil {
		return nil, fmt.Errorf("clean up after an earlier run: %w", err)
	}
	h, err := hostOfProcess(os.Getpid())
	if err != nil {
		return nil, err
	}
	p := cfg.Plan
	r := &run{
		Config: cfg, h: h, events: make(chan daemonEvent, 4*p.Nodes), seen: map[string]int{},
		cuts: map[[2]int]bool{}, leased: map[string]bool{}, loss: p.Network.Loss,
		res: &Result{
			Scenario: p.Name, Tier: cfg.tierName(), Nodes: p.Nodes, Seed: p.Seed, Steps: len(p.Steps), Notes: []string{}, Bad: []des.Broken{}, Unknown: unknown,
		},
		observed: newObservations(p.Nodes),
	}
	// Clean up even if ctx has ended.
	defer func() {
		err = errors.Join(err, r.cleanUp(context.WithoutCancel(ctx)))
		r.finishRecording()
	}()
	if err = r.startSwarm(ctx); err == nil {
		err = r.playSchedule(ctx)
	}
	if r.res.Cut = ctx.Err() != nil; err != nil && !r.res.Cut {
		return r.res, r.noteLogTails(err)
	}
	return r.res, nil
}

func checkPrerequisites(cfg Config) error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("%w: this user is not root", ErrUnable)
	}
	tools := []string{"ip", "nft"}
	if needsRealDisks(cfg.Plan) {
		tools = append(tools, "mkfs.ext4", "mount")
	}
	if cfg.Base != "" {
		tools = append(tools, "qemu-system-x86_64")
	}
	for _, tool := range tools {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("%w: %w", ErrUnable, err)
		}
	}
	return nil
}

// run is one run of a scenario. It belongs to one goroutine; the daemons' goroutines only send it
// events.
type run struct {
	Config
	h        *host
	nodes    []*node
	events   chan daemonEvent
	res      *Result
	observed *observations

	network      stmt.NetworkID
	pack         string   // CID of the pack of all instances
	owners       []*owner // by number
	seen         map[string]int
	cuts         map[[2]int]bool // from, to
	loss         float64
	leased       map[string]bool   // by instance ID
	ticks        *tickWatcher      // nil with fake VMs
	appliedRules []string          // the last nft rules of each node
	scheduled    []scheduledAction // sorted by time
	began        time.Time
	site         *site // nil without workload.site
}

func (r *run) now() time.Duration { return time.Since(r.began) }

func (r *run) addNote(format string, args ...any) {
	r.res.Notes = append(r.res.Notes, fmt.Sprintf(format, args...))
}

func (r *run) reportBroken(of des.Invariant, format string, args ...any) {
	b := des.Broken{Of: of, At: r.now().Round(time.Millisecond), What: fmt.Sprintf(format, args...)}
	r.Note("%v", b)
	if len(r.res.Bad) < 100 {
		r.res.Bad = append(r.res.Bad, b)
	}
}

// noteLogTails reports the end of each daemon's log, and returns err.
func (r *run) noteLogTails(err error) error {
	for _, n := range r.nodes {
		if _, serr := os.Stat(n.log); serr == nil {
			r.Note("end of the log of n%d: %s", n.i, n.logTail())
		}
	}
	return err
}

// startSwarm creates the nodes, starts their daemons and ships the workload.
func (r *run) startSwarm(ctx context.Context) error {
	r.began = time.Now()
	if err := r.h.createNodes(ctx, r.Plan.Nodes, r.diskConfig(), linkConfigOf(r.Plan)); err != nil {
		return err
	}
	if err := r.prepareNodes(ctx); err != nil {
		return err
	}
	if r.Base != "" {
		r.ticks = watchTicks(r.nodes)
	}
	first := r.nodes[0]
	if err := first.startDaemon(r.events); err != nil {
		return err
	}
	if err := r.awaitAllReady(ctx, startLimit); err != nil {
		return err
	}
	inv, err := post[invite](ctx, first.client, "/v1/invites", inviteOfBothRoles)
	if err != nil {
		return err
	}
	for _, n := range r.nodes[1:] {
		n.args = append(n.args, "--join", inv.Ticket)
		if err := n.startDaemon(r.events); err != nil {
			return err
		}
	}
	if err := r.awaitAllReady(ctx, startLimit); err != nil {
		return err
	}
	if err := r.awaitAllMet(ctx); err != nil {
		return err
	}
	if err := r.shipWorkload(ctx); err != nil {
		return err
	}
	r.Note("%d daemons run and know each other after %v", len(r.nodes), r.now().Round(time.Millisecond))
	return r.updateFirewalls(ctx)
}

// initialHolders is how many nodes start with the pack. The others fetch it.
const initialHolders = 3

func (r *run) prepareNodes(ctx context.Context) error {
	logs := cmp.Or(r.Logs, r.h.dir)
	config := r.h.path("formd.toml")
	if err := os.WriteFile(config, nil, 0o600); err != nil { // so that the host's own configuration is not read
		return err
	}
	driver := "fake"
	if r.Base != "" {
		driver = "qemu"
	}
	for i := range r.Plan.Nodes {
		n := &node{i: i, h: r.h, log: filepath.Join(logs, fmt.Sprintf("n%d.log", i))}
		dir := n.nodeDir()
		socket, data, at := filepath.Join(dir, "api.sock"), filepath.Join(r.h.diskDir(i), "data"), nodeAddress(i)
		n.client = newClient(socket)
		n.args = slices.Concat(r.Formd, []string{
			"run", "--name", fmt.Sprint("n", i), "--config", config, "--data", data, "--api", "unix://" + socket, "--vm-driver", driver, "--stop-vms",
			"--web", "off", "--metrics", "off", "--no-mdns", "--no-portmap", "--mesh", "off", "--accept", "any",
			"--listen", fmt.Sprintf("/ip4/%s/tcp/51820", at), "--listen", fmt.Sprintf("/ip4/%s/udp/51820/quic-v1", at),
		})
		if r.Plan.Workload.Site {
			n.args = append(n.args, siteFlags(i)...)
		} else {
			n.args = append(n.args, "--cpus", "16", "--memory", "32G", "--disk", "200G")
		}
		n.env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, runEnvVar + "=" + r.h.id}, r.Env...)
		if i < initialHolders {
			pack, err := addPack(ctx, filepath.Join(data, "store"), dir, r.Base, r.Plan)
			if err != nil {
				return fmt.Errorf("pack: %w", err)
			}
			r.pack = pack
		}
		r.nodes = append(r.nodes, n)
	}
	r.appliedRules = make([]string, len(r.nodes))
	return nil
}

func (r *run) awaitAllReady(ctx context.Context, limit time.Duration) error {
	waiting := func() (who []int) {
		for _, n := range r.nodes {
			if n.cmd != nil && !n.ready {
				who = append(who, n.i)
			}
		}
		return who
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for len(waiting()) > 0 {
		select {
		case h := <-r.events:
			if h.n.applyEvent(h) {
				return fmt.Errorf("n%d has ended before it was ready: %w", h.n.i, h.err)
			}
		case <-timer.C:
			return fmt.Errorf("not ready after %v: %v", limit, waiting())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// pollUntil polls ok for up to limit. If ok never returns true, why is its last reason.
func (r *run) pollUntil(ctx context.Context, limit time.Duration, ok func(context.Context) (bool, string)) (is bool, why string, err error) {
	end := time.Now().Add(limit)
	for {
		if is, why = ok(ctx); is {
			return true, "", nil
		}
		if time.Now().After(end) {
			return false, why, nil
		}
		if err := r.advanceTo(ctx, r.now()+pollEvery); err != nil {
			return false, why, err
		}
	}
}

// awaitAllMet reads each node's key, and waits until every node sees all others.
func (r *run) awaitAllMet(ctx context.Context) error {
	for _, n := range r.nodes {
		s, err := get[self](ctx, n.client, "/v1/node")
		if err != nil {
			return err
		}
		n.key = s.Node.Key
		if _, err := hex.Decode(r.network[:], []byte(s.Network.ID)); err != nil {
			return fmt.Errorf("network %q: %w", s.Network.ID, err)
		}
	}
	ok, why, err := r.pollUntil(ctx, meetLimit, func(ctx context.Context) (bool, string) {
		for _, n := range r.nodes {
			s, err := get[status](ctx, n.client, "/v1/status")
			if err != nil || s.NodesAlive != len(r.nodes) {
				return false, fmt.Sprintf("n%d sees %d of %d (%v)", n.i, s.NodesAlive, len(r.nodes), err)
			}
		}
		return true, ""
	})
	if err == nil && !ok {
		err = fmt.Errorf("the nodes have not found each other after %v: %s", meetLimit, why)
	}
	return err
}

// playSchedule carries out the run from its first step to its end. The run's time starts here.
func (r *run) playSchedule(ctx context.Context) error {
	r.began = time.Now()
	defer func() { r.res.Real = r.now().Round(time.Millisecond) }()
	r.resetObservations(ctx)
	if r.site != nil {
		r.doAfter(0, r.watchStatus)
	}
	var late time.Duration // the schedule stands still while a site heals
	for _, s := range r.Plan.Steps {
		err := r.advanceTo(ctx, s.At+late)
		if err == nil && s.Node.IsRole() {
			s, err = r.resolveRole(ctx, s)
			late = r.now() - s.At
		}
		if err != nil {
			return err
		}
		begun := r.now()
		r.observed.picked = -1
		if err := actions[s.Do](ctx, r, s, chance.Stream(s.Draw)); err != nil {
			return fmt.Errorf("step %v: %w", s, err)
		}
		if err := r.updateFirewalls(ctx); err != nil {
			return err
		}
		r.recordStep(begun, s.N, s.String())
		r.recordChanges(ctx)
	}
	if err := r.advanceTo(ctx, r.Plan.End+late); err != nil {
		return err
	}
	if err := r.checkAtEnd(ctx); err != nil {
		return err
	}
	r.recordChanges(ctx)
	r.shutDownAll()
	return nil
}

// advanceTo waits until a time of the run. Meanwhile it runs due actions, handles events and
// observes the swarm.
func (r *run) advanceTo(ctx context.Context, until time.Duration) error {
	for {
		at := min(until, r.observed.lookedAt+lookEvery)
		if len(r.scheduled) > 0 {
			at = min(at, r.scheduled[0].at)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case h := <-r.events:
			if err := r.handleDaemonEvent(h); err != nil {
				return err
			}
			continue
		case said := <-r.observed.reports:
			r.applyReports(said)
			continue
		case <-time.After(at - r.now()):
		}
		if r.now() >= r.observed.lookedAt+lookEvery {
			r.recordChanges(ctx)
		}
		if len(r.scheduled) == 0 || r.scheduled[0].at > r.now() {
			if until > r.now() {
				continue
			}
			return nil
		}
		next := r.scheduled[0]
		r.scheduled = r.scheduled[1:]
		if err := next.do(ctx); err != nil {
			return err
		}
	}
}

// doAfter schedules an action after d, behind those due at the same time.
func (r *run) doAfter(d time.Duration, do func(context.Context) error) {
	r.scheduled = insertByTime(r.scheduled, scheduledAction{r.now() + d, do})
}

// restartAfter is how long a simulated service manager waits before it restarts a daemon.
const restartAfter = 2 * time.Second

// handleDaemonEvent restarts a daemon that ended, as a service manager would. That breaks
// DaemonsStay unless its disk had a fault.
func (r *run) handleDaemonEvent(h daemonEvent) error {
	if !h.n.applyEvent(h) {
		return nil
	}
	n := h.n
	if !n.hadDiskFault {
		r.reportBroken(DaemonsStay, "the daemon of n%d ended unexpectedly (%v): %s", n.i, h.err, n.logTail())
	}
	r.seen["a daemon ended on a faulty disk"]++
	r.doAfter(restartAfter, func(context.Context) error { return r.startNode(n) })
	return nil
}

// startNode starts a node's daemon, unless it is running or the node is gone.
func (r *run) startNode(n *node) error {
	if n.cmd != nil || n.gone || n.isErased {
		return nil
	}
	r.seen["restart"]++
	if err := r.checkVMsSurvived(n); err != nil {
		return err
	}
	return n.startDaemon(r.events)
}

func (r *run) updateFirewalls(ctx context.Context) error {
	for _, n := range r.nodes {
		w := firewall{loss: max(r.loss, n.loss), lossFrom: map[netip.Addr]float64{}}
		for o, other := range r.nodes {
			if o != n.i {
				w.lossFrom[nodeAddress(o)] = other.loss
			}
			if r.cuts[[2]int{o, n.i}] {
				w.from = append(w.from, nodeAddress(o))
			}
		}
		rules := w.nftRules()
		if rules == r.appliedRules[n.i] {
			continue
		}
		if err := runCommand(ctx, rules, "ip", "netns", "exec", r.h.namespaceOf(n.i), "nft", "-f", "-"); err != nil {
			return err
		}
		r.appliedRules[n.i] = rules
	}
	return nil
}

func (r *run) shutDownAll() {
	for _, n := range r.nodes {
		if err := n.shutDownDaemon(); err != nil {
			r.reportBroken(LeavesNothing, "%v", err)
		}
	}
	pids, err := r.h.runProcesses()
	for _, p := range pids {
		r.reportBroken(LeavesNothing, "all daemons have ended, but process %d remains: %s", p, commandOf(p))
	}
	mounts, err2 := r.h.listMounts()
	for _, at := range mounts {
		if !slices.ContainsFunc(r.nodes, func(n *node) bool { return r.h.diskDir(n.i) == at }) {
			r.reportBroken(LeavesNothing, "all daemons have ended, but %s is still mounted", at)
		}
	}
	sockets, err3 := r.h.listSockets()
	for _, at := range sockets {
		if slices.ContainsFunc(r.nodes, func(n *node) bool { return n.gone && strings.HasPrefix(at, n.nodeDir()+"/") }) {
			continue // a killed host cleans nothing up
		}
		r.reportBroken(LeavesNothing, "all daemons have ended, but the socket %s remains", at)
	}
	if err := errors.Join(err, err2, err3); err != nil {
		r.reportBroken(LeavesNothing, "%v", err)
	}
}

// cleanUp removes everything that the run created, and checks that nothing remains.
func (r *run) cleanUp(ctx context.Context) error {
	if r.ticks != nil {
		r.ticks.stop()
	}
	if r.site != nil && r.site.visitor != nil {
		r.site.visitor.stop()
	}
	if err := r.h.thawDisks(); err != nil {
		return err
	}
	for _, n := range r.nodes {
		if err := n.killDaemon(); err != nil { // reap the daemons here, and nowhere else
			return err
		}
	}
	if err := r.h.removeAll(ctx); err != nil {
		return err
	}
	left, err := r.h.listLeftovers()
	for _, what := range left {
		r.reportBroken(LeavesNothing, "the run has ended, and left %s", what)
	}
	return err
}
