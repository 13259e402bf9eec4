package proc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/des"
)

// checkAtEnd ends all faults if the scenario asks for that, and checks the final expectations.
func (r *run) checkAtEnd(ctx context.Context) error {
	if r.Plan.Calm {
		if err := r.endFaults(ctx); err != nil {
			return err
		}
	}
	ended := time.Now()
	if limit := r.Plan.Expect.Agree; limit > 0 {
		if err := r.awaitAgreement(ctx, ended, limit); err != nil {
			return err
		}
	}
	if limit := r.Plan.Expect.Settle; limit > 0 {
		ok, why, err := r.pollUntil(ctx, limit, r.isSettled)
		if err != nil {
			return err
		}
		if !ok {
			r.reportBroken(Settles, "not settled %v after the end: %s", limit, why)
		}
		r.addNote("settled %v after the end", time.Since(ended).Round(time.Millisecond))
	}
	if r.site != nil {
		if err := r.checkSite(ctx); err != nil {
			return err
		}
	}
	if err := r.checkAcknowledged(ctx); err != nil {
		return err
	}
	if r.ticks != nil {
		r.checkLeases()
	}
	for _, w := range r.Plan.Sometimes {
		if r.seen[w] == 0 {
			r.reportBroken("sometimes", "never happened: %s", w)
		}
	}
	for _, w := range slices.Sorted(maps.Keys(r.seen)) {
		r.addNote("%s: %d", w, r.seen[w])
	}
	return nil
}

// endFaults ends all faults, starts every daemon, and waits until all are ready. The scenario's
// time limits count from then.
func (r *run) endFaults(ctx context.Context) error {
	r.scheduled = nil
	r.healNetwork()
	r.setCommonLoss(r.Plan.Network.Loss)
	if err := r.updateFirewalls(ctx); err != nil {
		return err
	}
	for _, n := range r.nodes {
		if n.gone {
			continue
		}
		if r.h.wire != nil {
			r.h.wire.setExtraDelay(n.i, 0)
		}
		if err := errors.Join(r.repairDisk(ctx, n), r.installAgain(ctx, n), r.wakeNode(n), r.startNode(n)); err != nil {
			return err
		}
	}
	began := time.Now()
	ok, why, err := r.pollUntil(ctx, startLimit, func(context.Context) (bool, string) {
		for _, n := range r.nodes {
			if !n.gone && !n.isUp() {
				return false, fmt.Sprintf("n%d is not ready", n.i)
			}
		}
		return true, ""
	})
	if err == nil && !ok {
		r.reportBroken(Settles, "%s %v after it was started: %s", why, startLimit, "see its log")
	}
	r.addNote("every daemon was ready %v after the last fault", time.Since(began).Round(time.Millisecond))
	return err
}

func (r *run) remainingNodes() []*node {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(n *node) bool { return n.gone })
}

// awaitAgreement waits until all nodes list the same, and fails if that takes longer than limit.
func (r *run) awaitAgreement(ctx context.Context, since time.Time, limit time.Duration) error {
	ok, why, err := r.pollUntil(ctx, limit, func(ctx context.Context) (bool, string) {
		_, why := r.commonListing(ctx)
		return why == "", why
	})
	if err != nil {
		return err
	}
	if !ok {
		r.reportBroken(Agrees, "the nodes still disagree %v after the end: %s", limit, why)
		return nil
	}
	r.addNote("views equal %v after the end", time.Since(since).Round(time.Millisecond))
	return nil
}

// commonListing returns the instances that all nodes list. If two nodes differ, why describes the
// difference.
func (r *run) commonListing(ctx context.Context) (all []instance, why string) {
	var first map[string]string
	for k, n := range r.remainingNodes() {
		has := map[string]string{}
		for _, path := range []string{"/v1/instances", "/v1/nodes"} {
			list, err := get[[]map[string]any](ctx, n.client, path)
			if err != nil {
				return nil, fmt.Sprintf("n%d: %v", n.i, err)
			}
			for _, one := range list {
				name := fmt.Sprint(path[len("/v1/"):], " ", one["id"], one["key"])
				text, err := commonPart(one)
				if err != nil {
					return nil, err.Error()
				}
				has[name] = text
				if k == 0 && path == "/v1/instances" {
					var i instance
					if err := json.Unmarshal([]byte(text), &i); err != nil {
						return nil, err.Error()
					}
					all = append(all, i)
				}
			}
		}
		if k == 0 {
			first = has
		} else if d := describeDifference(first, has); d != "" {
			return nil, fmt.Sprintf("n%d and n%d differ in %s", r.remainingNodes()[0].i, n.i, d)
		}
	}
	return all, ""
}

// isSettled reports whether all nodes list the same, every replica runs once and is ready, and no
// other VM runs.
func (r *run) isSettled(ctx context.Context) (bool, string) {
	all, why := r.commonListing(ctx)
	if why != "" {
		return false, why
	}
	r.noteDesired(all)
	claims := map[stmt.Key]int{}
	for _, i := range all {
		want := min(i.Desired.Replicas, len(r.remainingNodes()))
		if i.Spec.Partition == appspec.PartitionFence {
			want = min(want, 1)
		}
		slots := map[int]bool{}
		for _, rep := range i.Replicas {
			if !rep.Ready {
				return false, fmt.Sprintf("%s/%d on %.8s is not ready", i.Name, rep.Slot, rep.Node)
			}
			slots[rep.Slot] = true
			claims[rep.Node]++
		}
		if len(slots) != want || len(i.Replicas) != want {
			return false, fmt.Sprintf("%s has %d replicas in %d slots; want %d", i.Name, len(i.Replicas), len(slots), want)
		}
	}
	for _, n := range r.remainingNodes() {
		s, err := get[status](ctx, n.client, "/v1/status")
		if err != nil || s.Local != claims[n.key] {
			return false, fmt.Sprintf("n%d runs %d VMs for %d replicas (%v)", n.i, s.Local, claims[n.key], err)
		}
	}
	return true, ""
}

// checkAcknowledged checks that every node has all acknowledged statements, and lists the instances
// as those statements describe them.
func (r *run) checkAcknowledged(ctx context.Context) error {
	for _, n := range r.remainingNodes() {
		listed, err := get[[]instance](ctx, n.client, "/v1/instances")
		if err != nil {
			return err
		}
		for k, o := range r.owners {
			have, err := get[statements](ctx, n.client, o.statementsPath())
			if err != nil {
				return err
			}
			specs, err := o.checkStatements(have.Statements, r.network)
			if err != nil {
				r.reportBroken(des.AckedKept, "n%d, owner %d: %v", n.i, k, err)
			}
			for name, id := range o.named { // any order: entries are independent
				if !o.ended[id] && !slices.ContainsFunc(specs, func(s appspec.Spec) bool { return s.ID == id }) {
					r.reportBroken(des.AckedKept, "n%d, owner %d: %s (%.8s) is missing, although it was acknowledged and never deleted", n.i, k, name, id)
				}
			}
			if d := compareWithSigned(listed, stmt.KeyOf(o.key), specs); d != "" {
				r.reportBroken(ListedAsSigned, "n%d, owner %d: %s", n.i, k, d)
			}
		}
	}
	return nil
}
