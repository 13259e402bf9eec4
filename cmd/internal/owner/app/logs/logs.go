// Package logs reads and follows the output of replicas and the events of nodes.
//
// It changes no release. Each node keeps its own logs, so a result lacks those of a node that does not answer.
package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/go-cid"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// Request selects the lines of a log.
type Request struct {
	Follow bool      // also deliver new lines, until the context ends or the instance is deleted
	Tail   int       // start with this many of the latest lines of each replica; 0 means all
	Since  time.Time // omit earlier lines
	ByTime bool      // merge the replicas' lines by time, instead of one replica after the other
	Pack   string    // only the lines of this pack's latest start; it excludes Follow
	// AfterPast, if not nil, is called once the stored lines have been delivered.
	AfterPast func()
	// Swarm, if not nil, lets Follow go on through another node.
	Swarm client.Follower
}

// logSource is the log of one slot on one node.
type logSource struct {
	node stmt.Key
	slot int
}

// pastLog is what a source has stored, oldest first.
type pastLog struct {
	logSource
	lines []api.LogLine
}

// Read calls line with the output of the replicas that h selects, across releases, restarts and
// moves; several says that there is more than one replica. The calls do not overlap.
func Read(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, o Request, line func(l api.LogLine, several bool) error) error {
	if err := cmp.Or(c.RequireOwner(i), c.RefuseLocked(ctx, i.ID)); err != nil {
		return err
	}
	if _, err := cid.Decode(o.Pack); o.Pack != "" && err != nil {
		return usererr.Errorf(api.ExitUsage, "%q is not the CID of a pack", o.Pack).Hint("to list the releases: {form pack history %s}", i.Name)
	}
	ask := api.LogOptions{Tail: o.Tail, Since: o.Since, Pack: o.Pack}
	if i.Service != "" {
		ask.Tail = 0 // the node cannot count the lines of one service
	}
	slots := map[int]bool{}
	var holders []api.Replica
	for _, r := range i.Replicas {
		if h.Slot < 0 || r.Slot == h.Slot {
			holders, slots[r.Slot] = append(holders, r), true
		}
	}
	// A slot beyond the instance's replicas is shown only on request.
	left := slices.DeleteFunc(readLeftLogs(ctx, c, i, ask), func(p pastLog) bool {
		return p.slot != h.Slot && (h.Slot >= 0 || p.slot >= i.Desired.Replicas && !slots[p.slot])
	})
	for _, p := range left {
		slots[p.slot] = true
	}
	past, err := readHeldLogs(ctx, c, i, holders, ask, len(left) > 0)
	if err != nil {
		return err
	}
	past = append(left, past...)
	hasPastLines := slices.ContainsFunc(past, func(p pastLog) bool { return len(p.lines) > 0 })
	if _, err := c.ReachableReplicas(i, h); err != nil && !hasPastLines && (len(past) == 0 || !appinfo.HasLog(i)) {
		return err
	}
	emit := func(l api.LogLine) error {
		slots[l.Slot] = true
		return line(l, len(slots) > 1)
	}
	for _, l := range mergeLogs(keepServiceLines(i, past), o.Tail, o.ByTime) {
		if err := emit(l); err != nil {
			return err
		}
	}
	if o.AfterPast != nil {
		o.AfterPast()
	}
	if !o.Follow {
		return nil
	}
	f := newLogFollower(i.ID, h.Slot, func(l api.LogLine) error {
		if l, ok := FilterService(i, l); ok {
			return emit(l)
		}
		return nil
	})
	for _, p := range past {
		for _, l := range p.lines {
			f.cursor(p.logSource).advance(l)
		}
	}
	return f.run(ctx, cmp.Or[client.Follower](o.Swarm, c), func(api.Instance) api.LogOptions { return api.LogOptions{Since: o.Since} })
}

// maxPastLogBytes limits what one node can make the client hold in memory. It is above the size of
// the log files of a replica.
const maxPastLogBytes = 64 << 20

// readPastLogs reads a node's answer, and counts its size in used.
func readPastLogs(ctx context.Context, c *client.Client, key stmt.Key, id string, o api.LogOptions, used *atomic.Int64) ([]pastLog, error) {
	logs := []pastLog{{logSource: logSource{key, o.Slot}}}
	err := c.ReplicaLog(ctx, key, id, o, func(l api.LogLine) error {
		if used.Add(int64(len(l.Text))+8) > maxPastLogBytes {
			return errors.New("the log is too long; --tail or --since selects a part")
		}
		if !o.Left {
			l.Slot = o.Slot
		}
		if l.Slot != logs[len(logs)-1].slot {
			logs = append(logs, pastLog{logSource: logSource{key, l.Slot}})
		}
		last := &logs[len(logs)-1]
		last.lines = append(last.lines, l)
		return nil
	})
	return logs, err
}

// readHeldLogs asks the nodes that hold replicas. It fails if all of them fail, unless optional.
func readHeldLogs(ctx context.Context, c *client.Client, i api.Instance, holders []api.Replica, o api.LogOptions, optional bool) ([]pastLog, error) {
	logs, errs := make([][]pastLog, len(holders)), make([]error, len(holders))
	var g errgroup.Group
	g.SetLimit(8)
	for n, r := range holders {
		g.Go(func() error {
			logs[n], errs[n] = readHeldLog(ctx, c, i, r, o)
			return ctx.Err()
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	past := slices.Concat(logs...)
	if len(past) == 0 && !optional {
		return nil, errors.Join(errs...)
	}
	for _, err := range errs {
		if err != nil {
			progress.Warn(ctx, client.KindSilent, "%v", err)
		}
	}
	return past, nil
}

func readHeldLog(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, o api.LogOptions) (logs []pastLog, err error) {
	if r.Live == "dead" {
		err = usererr.Errorf(api.ExitUnreachable, "the log is on node %s, which does not answer", c.NodeName(ctx, r.Node)).
			Hint("start that node again; to check the instance: {form status %s}", i.Name)
	} else {
		o.Slot = r.Slot
		logs, err = readPastLogs(ctx, c, r.Node, i.ID, o, new(atomic.Int64))
	}
	switch {
	case err == nil:
		return logs, nil
	case api.ExitCode(err) == api.ExitNotFound: // the node has no VM yet, or none any more
		return nil, nil
	}
	return nil, fmt.Errorf("%s/%d: %w", i.Name, r.Slot, err)
}

// readLeftLogs asks live nodes for the logs of replicas that they ran earlier. The state does not
// say which nodes those are, so a node that does not answer at once is skipped.
func readLeftLogs(ctx context.Context, c *client.Client, i api.Instance, o api.LogOptions) (past []pastLog) {
	if c.KnownGrant(i.ID) != nil {
		return nil // its log is on its encrypted disk
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		progress.Warn(ctx, client.KindSilent, "cannot look for earlier logs on other nodes: %v", err)
	}
	noteDeadFormerHosts(ctx, c, i, nodes)
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool { return n.Live != "alive" })
	o.Left = true
	var mu sync.Mutex
	var used atomic.Int64
	var asking sync.WaitGroup
	mayHaveRun := sync.OnceValue(func() func(api.Node) bool { return findPossibleHosts(ctx, c, i) })
	for _, n := range nodes[:min(len(nodes), client.MaxSurveyNodes)] {
		asking.Go(func() {
			logs, err := readLeftLogsOn(ctx, c, n.Key, i.ID, o, &used)
			if errors.Is(err, errNoQuickAnswer) && !mayHaveRun()(n) {
				return
			}
			if err != nil && ctx.Err() == nil && api.ExitCode(err) != api.ExitNotFound {
				progress.Note(ctx, client.KindSilent, "node %s may have earlier lines: %v", c.NodeName(ctx, n.Key), err)
			}
			mu.Lock()
			defer mu.Unlock()
			past = append(past, slices.DeleteFunc(logs, func(p pastLog) bool { return len(p.lines) == 0 })...)
		})
	}
	asking.Wait()
	return past
}

// noteDeadFormerHosts names the nodes that have run a replica, and that readLeftLogs cannot ask.
func noteDeadFormerHosts(ctx context.Context, c *client.Client, i api.Instance, nodes []api.Node) {
	dead := slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return n.Live == "alive" || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key }) // readHeldLog names that one
	})
	if len(dead) == 0 {
		return
	}
	former, err := c.ListFormerHosts(ctx, i.ID)
	if err != nil {
		progress.Note(ctx, client.KindSilent, "nodes that do not answer may have earlier lines: %v", err)
	}
	for _, n := range dead {
		if slices.Contains(former.Ran, n.Key) {
			progress.Note(ctx, client.KindSilent, "node %s may have earlier lines: it does not answer", c.NodeName(ctx, n.Key))
		}
	}
}

var errNoQuickAnswer = errors.New("it did not answer in time")

// findPossibleHosts returns a test for the nodes that may have run a replica: those that the connected node remembers,
// and all allowed hosts if its history has gaps. After an error, every node passes.
func findPossibleHosts(ctx context.Context, c *client.Client, i api.Instance) func(api.Node) bool {
	former, formerErr := c.ListFormerHosts(ctx, i.ID)
	isComplete, historyErr := c.RemembersAllHosts(ctx, i.ID, former)
	hosts, hostsErr := hosting.Load(ctx, c, appspec.Spec{Owner: i.Owner, Operators: i.Spec.Operators, Labels: i.Spec.Labels})
	err := errors.Join(formerErr, historyErr, hostsErr)
	if err != nil {
		c.Logger().Debug("cannot tell which nodes have run the instance", "err", err)
	}
	return func(n api.Node) bool {
		return err != nil || slices.Contains(former.Ran, n.Key) || !isComplete && hosts.Allows(n)
	}
}

func readLeftLogsOn(ctx context.Context, c *client.Client, key stmt.Key, id string, o api.LogOptions, used *atomic.Int64) ([]pastLog, error) {
	brief, cancel := context.WithTimeout(ctx, client.BriefSurveyTimeout)
	defer cancel()
	if _, err := c.APIAboveFloor(brief, key); err != nil {
		c.Logger().Debug("cannot ask a node for earlier logs", "node", key, "err", err)
		return nil, errNoQuickAnswer
	}
	ctx, cancel = context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	return readPastLogs(ctx, c, key, id, o, used)
}

// mergeLogs orders the lines of each slot by time, and keeps the last tail of them. The lines of one
// source keep their order.
func mergeLogs(past []pastLog, tail int, byTime bool) []api.LogLine {
	type entry struct {
		*api.LogLine
		at time.Time
	}
	var entries []entry
	for _, p := range past {
		var at time.Time
		for n := range p.lines {
			if p.lines[n].Time.After(at) {
				at = p.lines[n].Time
			}
			entries = append(entries, entry{&p.lines[n], at})
		}
	}
	slices.SortStableFunc(entries, func(a, b entry) int {
		if byTime {
			return a.at.Compare(b.at)
		}
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), a.at.Compare(b.at))
	})
	var lines []api.LogLine
	count := map[int]int{}
	for _, e := range slices.Backward(entries) {
		if count[e.Slot]++; tail == 0 || count[e.Slot] <= tail {
			lines = append(lines, *e.LogLine)
		}
	}
	slices.Reverse(lines)
	return lines
}

// FilterService returns a line of a VM's log as the service that i names has written it. ok is
// false for a line of another service. Lines of the VM, and of the time before it was shared, count
// for the service that the instance is named after.
func FilterService(i api.Instance, l api.LogLine) (_ api.LogLine, ok bool) {
	if i.Service == "" {
		return l, true
	}
	if l.Text, ok = strings.CutPrefix(l.Text, guestwire.LogPrefix(i.Service)); ok {
		return l, true
	}
	hasWritten := func(s names.Service) bool { return strings.HasPrefix(l.Text, guestwire.LogPrefix(s.Name)) }
	return l, i.Name == i.RunsIn && !slices.ContainsFunc(appinfo.ServicesOf(i), hasWritten)
}

func keepServiceLines(i api.Instance, past []pastLog) (kept []pastLog) {
	for _, p := range past {
		own := pastLog{logSource: p.logSource}
		for _, l := range p.lines {
			if l, ok := FilterService(i, l); ok {
				own.lines = append(own.lines, l)
			}
		}
		kept = append(kept, own)
	}
	return kept
}
