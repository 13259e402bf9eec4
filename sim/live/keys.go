package live

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/live/internal/confidential"
	"github.com/formthefog/formation/sim/scenario"
)

// The invariants of a confidential instance.
const (
	KeyHidden  des.Invariant = "key-hidden"  // no liar can read the key
	KeyGenuine des.Invariant = "key-genuine" // no guest accepts a false key
	KeyArrives des.Invariant = "key-arrives" // in time, each guest on an honest host has the key
)

// lies are the kinds of the verb "lie" that this tier carries out.
var lies = []string{confidential.Forge, confidential.Replay}

// honestFounders returns the nodes that start at once and never lie.
func honestFounders(p *scenario.Plan) (nodes []int) {
	for i := range p.Nodes {
		if !slices.Contains(p.Liars, i) && !slices.Contains(p.Newcomers, i) {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// addFleet gives each node that starts later a key relay.
func (r *run) addFleet(t *testing.T) {
	w := r.plan.Workload
	cfg := confidential.Config{
		Network: custody.Network{Name: networkName, Root: stmt.KeyOf(r.root)},
		Honest:  honestFounders(r.plan), Liars: r.plan.Liars, Replicas: w.Confidential, Voters: w.Voters,
	}
	cfg.Keys = lists.Map(r.nodes, func(n *node) ed25519.PrivateKey { return n.key })
	r.fleet = confidential.New(t, cfg)
}

// shipConfidential returns when all guests have the key, as form ship does.
func (r *run) shipConfidential() error {
	if err := r.fleet.Ship(context.Background(), r.nodes[honestFounders(r.plan)[0]].state); err != nil {
		return fmt.Errorf("ship the confidential instance: %w", err)
	}
	if err := cmp.Or(r.awaitConvergence(), r.tendFleet()); err != nil {
		return err
	}
	waiting, err := r.awaitKeys(meetLimit)
	if err == nil && len(waiting) > 0 {
		err = fmt.Errorf("after %v without faults, these guests lack the key: %s", meetLimit, strings.Join(waiting, ", "))
	}
	return err
}

// tendFleet repeats itself every second.
func (r *run) tendFleet() error {
	r.doAfter(time.Second, r.tendFleet)
	r.reportKeyFaults()
	return r.fleet.Tend(r.rng)
}

func (r *run) reportKeyFaults() {
	for _, fault := range r.fleet.Faults()[r.keyFaults:] {
		of := KeyGenuine
		if fault.IsLeak {
			of = KeyHidden
		}
		r.reportBroken(of, "%s", fault.What)
		r.keyFaults++
	}
}

// awaitKeys returns the guests that still lack the key after limit.
func (r *run) awaitKeys(limit time.Duration) (waiting []string, err error) {
	for end := r.Now() + limit; ; {
		if err := r.advanceTime(time.Second); err != nil { // the guests of a node that just started must boot
			return nil, err
		}
		if waiting = r.fleet.Waiting(); len(waiting) == 0 || r.Now() >= end {
			return waiting, nil
		}
	}
}

// checkKeys checks the expectation Keys, and notes what the liars have tried.
func (r *run) checkKeys() error {
	if limit, began := r.plan.Expect.Keys, r.Now(); limit > 0 {
		waiting, err := r.awaitKeys(limit)
		if err != nil {
			return err
		} else if len(waiting) > 0 {
			r.reportBroken(KeyArrives, "%v after the last step, these guests lack the key: %s", limit, strings.Join(waiting, ", "))
		} else {
			r.addNote("all guests on honest hosts have the key %v after the last step", r.Now()-began)
		}
	}
	r.reportKeyFaults()
	seen := r.fleet.Seen()
	maps.Copy(r.Seen, seen)
	for _, event := range slices.Sorted(maps.Keys(seen)) {
		r.addNote("%s: %d", event, seen[event])
	}
	return nil
}

func (r *run) tellLies(s scenario.Step, rng *rand.Rand) error {
	return r.fleet.Lie(cmp.Or(s.Kind, lies[rng.IntN(len(lies))]), rng)
}
