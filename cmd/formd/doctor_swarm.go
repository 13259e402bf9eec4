package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// These checks only warn. Otherwise any owner could make doctor fail on every node.

// swarmChecks checks what owners have signed. The node must be synchronised.
func swarmChecks(w plan.World, closed []stmt.Key, show func(stmt.Key) string) (out []api.Check) {
	if list := w.Electorates(); len(list) > 0 {
		out = append(out, votersCheck(list, show))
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
func votersCheck(list []plan.VoterHealth, show func(stmt.Key) string) api.Check {
	var lacking []plan.VoterHealth
	for _, e := range list {
		if e.Lost() || e.Away() > 0 {
			lacking = append(lacking, e)
		}
	}
	if len(lacking) == 0 {
		return api.Check{Name: "voters", State: "ok", Detail: "the voters of " + phrase.Count(len(list), "instance") + " are available"}
	}
	rank := func(e plan.VoterHealth) int {
		if e.Lost() {
			return -1
		}
		return 0
	}
	e := slices.MinFunc(lacking, func(a, b plan.VoterHealth) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.Away(), a.Away()))
	})
	c := api.Check{Name: "voters", State: "warn"}
	replace := "its owner can choose other voters: form manage update " + e.Spec.ID + " --voters auto"
	if len(e.Spec.Voters) == 0 {
		c.Detail, c.Fix = fmt.Sprintf("%s (%s) has no voters, so no replica may run under its partition contract %s", e.Spec.Name, e.Spec.ID, e.Spec.Partition), replace
	} else {
		var parts []string
		for _, p := range []struct {
			what string
			keys []stmt.Key
		}{{"dead", e.Dead}, {"gone from the network", e.Gone}, {"cannot write their votes", e.Full}} {
			if len(p.keys) > 0 {
				parts = append(parts, p.what+": "+summariseKeys(p.keys, show))
			}
		}
		c.Detail = fmt.Sprintf("%s (%s) lacks %d of %d voters (%s)", e.Spec.Name, e.Spec.ID, e.Away(), len(e.Spec.Voters), strings.Join(parts, "; "))
		c.Fix = "bring them back; if they will not return, " + replace
		switch {
		case len(e.Full) > 0:
			c.Fix = "free some space on the disk of " + summariseKeys(e.Full, show) + ", or " + replace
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

func quotaCheck(list []plan.Overrun) api.Check {
	o := slices.MaxFunc(list, func(a, b plan.Overrun) int { return cmp.Compare(a.Over, b.Over) })
	c := api.Check{Name: "quotas", State: "warn"}
	c.Detail = fmt.Sprintf("%d of %s of owner %s may not run as specified: %s", o.Over, phrase.Count(o.All, "replica"), o.Owner, o.Why)
	if n := len(list) - 1; n > 0 {
		c.Detail += fmt.Sprintf("; also over quota: %s", phrase.Count(n, "other owner"))
	}
	c.Fix = "the owner can delete or shrink instances (form manage delete, scale, update); or raise the quota on a node that has the root key: form member quota " + o.Owner.String() + " --max-replicas N (or another --max-… flag)"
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

// summariseKeys names at most three keys and counts the rest.
func summariseKeys(keys []stmt.Key, show func(stmt.Key) string) string {
	var words []string
	for _, k := range keys[:min(len(keys), 3)] {
		words = append(words, show(k))
	}
	if n := len(keys) - len(words); n > 0 {
		words = append(words, fmt.Sprintf("%d more", n))
	}
	return strings.Join(words, ", ")
}
