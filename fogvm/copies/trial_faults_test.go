package copies_test

import (
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

// faults happen to a node, and last for a while. Those that are sudden may also happen in the middle of
// the node's work, just before one of its next changes of a file.
var faults = []struct {
	name   string
	sudden bool
	happen func(t *trial, n *trialNode, lasts time.Duration)
}{
	{"formd and the VM are killed", true, func(_ *trial, n *trialNode, d time.Duration) { n.crash(true, true, d, nil) }},
	{"formd is killed", true, func(_ *trial, n *trialNode, d time.Duration) { n.crash(true, false, d, nil) }},
	{"the VM is killed", true, func(_ *trial, n *trialNode, d time.Duration) { n.crash(false, true, d, nil) }},
	{"the power fails", true, func(_ *trial, n *trialNode, d time.Duration) { n.cutPower(d) }},
	{"the power fails everywhere", true, func(t *trial, n *trialNode, d time.Duration) {
		for i := range t.nodes { // n returns last
			t.nodes[(n.index+i)%len(t.nodes)].cutPower(d / time.Duration(1+i*i))
		}
	}},
	{"the disk is full", true, func(t *trial, n *trialNode, d time.Duration) {
		fs := n.disk()
		fs.SetCapacity(max(1, fs.Used()))
		t.after(d, func() { fs.SetCapacity(0) })
	}},
	{"the disk hangs", false, func(_ *trial, n *trialNode, d time.Duration) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.slowUntil = time.Now().Add(d)
	}},
	{"the node is cut off", false, func(t *trial, n *trialNode, d time.Duration) {
		t.split(d, func(from, to int) bool { return from == n.index || to == n.index })
	}},
	{"only what the node sends is lost", false, func(t *trial, n *trialNode, d time.Duration) {
		t.split(d, func(from, _ int) bool { return from == n.index })
	}},
	{"some routes fail", false, func(t *trial, _ *trialNode, d time.Duration) {
		t.split(d, func(int, int) bool { return t.rand.IntN(3) == 0 })
	}},
	{"the disk is wiped", false, (*trial).wipe},
	{"the node hands over", false, func(t *trial, n *trialNode, d time.Duration) {
		t.from, t.to, t.until = n, t.nodes[(n.index+1+t.rand.IntN(len(t.nodes)-1))%len(t.nodes)], time.Now().Add(d)
	}},
	{"some node wants to hold", false, func(t *trial, _ *trialNode, d time.Duration) {
		t.eager, t.until = t.nodes[t.rand.IntN(len(t.nodes))], time.Now().Add(d)
	}},
	{"the owner forces a takeover, if a node asks for that", false, func(t *trial, _ *trialNode, _ time.Duration) { t.forceWhereAsked(t.rand.IntN(2) == 0) }},
	{"the owner changes the mode", false, func(t *trial, _ *trialNode, _ time.Duration) { t.mode = t.modes[t.rand.IntN(len(t.modes))] }},
	{"the plan wants other standbys and voters", false, func(t *trial, _ *trialNode, _ time.Duration) { t.ranking = t.rand.Perm(len(t.nodes)) }},
	{"the owner stops or starts the instance", false, func(t *trial, _ *trialNode, _ time.Duration) { t.stopped = !t.stopped && t.rand.IntN(2) == 0 }},
}

// injectFault picks a fault. Half of them happen to a holder.
func (t *trial) injectFault() {
	n, fault := t.nodes[t.rand.IntN(len(t.nodes))], faults[t.rand.IntN(len(faults))]
	all := t.statuses()
	if t.rand.IntN(2) == 0 {
		for _, other := range t.nodes {
			if all[other].Holds {
				n = other
			}
		}
	}
	lasts := t.upTo([]time.Duration{time.Second, 5 * time.Second, 15 * time.Second}[t.rand.IntN(3)])
	happen := func() {
		t.note("FAULT on %v for %v: %s", n, lasts.Round(time.Millisecond), fault.name)
		fault.happen(t, n, lasts)
	}
	if t.stopped && t.rand.IntN(2) == 0 {
		t.stopped = false
	}
	if !fault.sudden || t.rand.IntN(3) == 0 {
		happen()
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.countdown, n.trap = 1+t.rand.IntN(60), happen
}

func (t *trial) after(d time.Duration, do func()) {
	t.tasks.Go(func() {
		time.Sleep(d)
		do()
	})
}

// split makes routes hang or refuse.
func (t *trial) split(lasts time.Duration, isAffected func(from, to int) bool) {
	how := []route{hangs, refuses}[t.rand.IntN(2)]
	for from := range t.nodes {
		for to := range t.nodes {
			if from != to && isAffected(from, to) {
				t.net.change(func() { t.net.routes[from][to] = how })
				t.after(lasts, func() { t.net.change(func() { t.net.routes[from][to] = passes }) })
			}
		}
	}
}

// wipe gives a node an empty disk. A settled swarm must survive that; with two nodes it may need the
// owner's override. Otherwise the disk may have had the only copy, and the instance must then wait for the owner.
func (t *trial) wipe(n *trialNode, away time.Duration) {
	holder, record := t.settledHolder()
	if !t.founded || holder == nil && t.rand.IntN(4) > 0 {
		t.note("the disk stays")
		return
	}
	if holder == nil {
		t.mayNeedOwner, t.wipedRecklessly = true, true
	}
	for _, s := range t.statuses() {
		for _, m := range s.Record.Members() {
			t.lost[m] = t.lost[m] || m.Node == n.key
		}
	}
	n.crash(true, true, away, func() { n.fs = t.newDisk() })
	if holder == n && len(record.Voters) == 1 {
		t.force(t.nodeOf(record.Standbys[0].Node), false)
	}
}

// force gives the owner's order to n.
func (t *trial) force(n *trialNode, acceptLoss bool) {
	t.forced, t.order = n, rules.Override{Era: t.order.Era + 1, After: t.newestEpoch, AcceptLoss: acceptLoss}
	t.note("the owner orders %v to take over: %+v", n, t.order)
	if t.mayNeedOwner {
		t.history.allowLoss(t.order.Era)
	}
}

// forceWhereAsked overrides a holder that may only be cut off, and may have gone on alone.
func (t *trial) forceWhereAsked(acceptLoss bool) {
	all := t.statuses()
	for _, i := range t.rand.Perm(len(t.nodes)) {
		if all[t.nodes[i]].NeedsOwner {
			t.mayNeedOwner = true
			t.force(t.nodes[i], acceptLoss)
			return
		}
	}
}

func (t *trial) newDisk() *memfs.FS {
	fs := memfs.New(t.rand.Uint64())
	if err := disklog.MakeDir(fs, "/data"); err != nil {
		t.fail("%v", err)
	}
	return fs
}
