package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// These checks only warn. Otherwise any owner could make doctor fail on every node.

// swarmChecks checks what owners have signed. The node must be synchronised.
func swarmChecks(w world.World, closed []stmt.Key, show func(stmt.Key) string) (out []api.Check) {
	if list := explain.Electorates(w); len(list) > 0 {
		out = append(out, votersCheck(list, show))
	}
	if c, ok := copiesCheck(CountCopies(w.Counted())); ok {
		out = append(out, c)
	}
	if list := w.Overruns(); len(list) > 0 {
		out = append(out, quotaCheck(list))
	}
	if len(closed) > 0 {
		out = append(out, closedOwnersCheck(closed))
	}
	return out
}

// votersCheck reports the instance that lacks voters most: first one that has lost its majority,
// then the one with the most voters missing.
func votersCheck(list []explain.VoterHealth, show func(stmt.Key) string) api.Check {
	lacking := lists.Filter(list, func(e explain.VoterHealth) bool { return e.Lost() || e.Away() > 0 })
	if len(lacking) == 0 {
		return api.Check{Name: "voters", State: "ok", Detail: "the voters of " + phrase.Count(len(list), "instance") + " are available"}
	}
	rank := func(e explain.VoterHealth) int {
		if e.Lost() {
			return -1
		}
		return 0
	}
	e := slices.MinFunc(lacking, func(a, b explain.VoterHealth) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.Away(), a.Away()))
	})
	c := api.Check{Name: "voters", State: "warn"}
	replace := "its owner can choose other voters: form update " + e.Spec.ID + " --voters auto"
	if len(e.Spec.Voters) == 0 {
		c.Detail, c.Fix = fmt.Sprintf("%s (%s) has no voters, so no replica may run under its partition contract %s",
			e.Spec.Name, e.Spec.ID, e.Spec.Partition), replace
	} else {
		var parts []string
		for _, p := range []struct {
			what string
			keys []stmt.Key
		}{{"dead", e.Dead}, {"gone from the network", e.Gone}, {"cannot write their votes", e.Full}} {
			if len(p.keys) > 0 {
				parts = append(parts, p.what+": "+membership.SummariseKeys(p.keys, show))
			}
		}
		c.Detail = fmt.Sprintf("%s (%s) lacks %d of %d voters (%s)", e.Spec.Name, e.Spec.ID, e.Away(), len(e.Spec.Voters), strings.Join(parts, "; "))
		c.Fix = "bring them back; if they will not return, " + replace
		switch {
		case len(e.Full) > 0:
			c.Fix = "free some space on the disk of " + membership.SummariseKeys(e.Full, show) + ", or " + replace
		case len(e.Dead) == 0:
			c.Fix = replace
		}
		if e.Lost() {
			c.Detail += ": this node sees no majority, and no replica runs without one"
		}
	}
	if n := len(lacking) - 1; n > 0 {
		c.Detail += fmt.Sprintf("; voters are also missing for %s", phrase.Count(n, "other instance"))
	}
	return c
}

// copiesCheck reports the replica with the fewest copies in step. ok is false if no replica has copies.
func copiesCheck(census CopyCensus) (c api.Check, ok bool) {
	all := 0
	for _, n := range census.ByLoss {
		all += n
	}
	if len(census.Short) == 0 {
		c = api.Check{Name: "copies", State: "ok", Detail: "the copies of " + phrase.Count(all, "replica") + " are in step"}
		if census.ByLoss[world.LossEverything] > 0 {
			c.Detail = "no second node can keep copies of " + phrase.Count(all, "replica") + " yet"
		}
		return c, all > 0
	}
	r := slices.MinFunc(census.Short, func(a, b copiedReplica) int { return cmp.Compare(a.InStep, b.InStep) })
	c = api.Check{Name: "copies", State: "warn", Detail: fmt.Sprintf("%s/%d (%s): %s", r.spec.Name, r.Slot, r.spec.ID, r.Text)}
	if n := len(census.Short) - 1; n > 0 {
		c.Detail += "; copies are also missing for " + phrase.Count(n, "other replica")
	}
	c.Fix = "unless a standby is catching up, start its node, free space there, or add a node; to list the standbys: form inspect " + r.spec.ID
	return c, true
}

func quotaCheck(list []world.Overrun) api.Check {
	o := slices.MaxFunc(list, func(a, b world.Overrun) int { return cmp.Compare(a.Over, b.Over) })
	c := api.Check{Name: "quotas", State: "warn"}
	c.Detail = fmt.Sprintf("%d of %s of owner %s may not run as specified: %s", o.Over, phrase.Count(o.All, "replica"), o.Owner, o.Why)
	if n := len(list) - 1; n > 0 {
		c.Detail += fmt.Sprintf("; also over quota: %s", phrase.Count(n, "other owner"))
	}
	c.Fix = "the owner can delete or shrink instances (form rm, scale, update); or raise the quota on a node that has the root key: form member quota " +
		o.Owner.String() + " --max-replicas N (or another --max-… flag)"
	return c
}

func closedOwnersCheck(list []stmt.Key) api.Check {
	c := api.Check{Name: "closed owners", State: "warn"}
	c.Detail = fmt.Sprintf("owner %s has signed more owner statements than nodes keep, so all its instances and devices are ignored", list[0])
	if n := len(list) - 1; n > 0 {
		c.Detail += fmt.Sprintf("; also affected: %s", phrase.Count(n, "other owner"))
	}
	c.Fix = "the owner should ship a new instance (form ship --name NAME), which merges those statements into one, and stop any other program that signs with its key"
	return c
}

// CopyCensus counts the copies of all instances.
type CopyCensus struct {
	ByState     map[crdt.CopyState]int
	BehindBytes uint64
	ByLoss      map[world.Loss]int // replicas
	// Short are the replicas with fewer standbys in step than they should have.
	Short []copiedReplica
}

type copiedReplica struct {
	spec appspec.Spec
	api.Protection
}

// CountCopies takes the census that the check of copies and the metrics share.
func CountCopies(w world.World) CopyCensus {
	c := CopyCensus{
		ByState: map[crdt.CopyState]int{crdt.CopyInStep: 0, crdt.CopyCatchingUp: 0, crdt.CopyBehind: 0, crdt.CopyLost: 0},
		ByLoss:  map[world.Loss]int{world.LossNothing: 0, world.LossSeconds: 0, world.LossSinceTime: 0, world.LossEverything: 0},
	}
	// A small network cannot have all the copies that a spec asks for, and its operator knows that.
	possible := lists.Count(w.Nodes, func(n crdt.Node) bool {
		return n.Labels[nodelabel.Copies] == nodelabel.CopiesKept && !nodelabel.IsWitness(n.Labels)
	}) - 1
	for _, spec := range w.Instances {
		for _, p := range api.ProtectionsOf(w, spec, time.Time{}) {
			if p.Holder.IsZero() || !spec.HasCopies() {
				continue
			}
			c.ByLoss[p.Loss]++
			for _, standby := range p.Copies {
				c.ByState[standby.State]++
				c.BehindBytes += standby.BehindBytes
			}
			if p.InStep < min(p.Wanted, possible) || p.NeedsOwner {
				c.Short = append(c.Short, copiedReplica{spec, p})
			}
		}
	}
	return c
}
