package doctor

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/api"
)

// CopyCensus counts the copies of all instances.
type CopyCensus struct {
	ByState     map[crdt.CopyState]int
	BehindBytes uint64
	ByLoss      map[plan.Loss]int // replicas
	// Short are the replicas with fewer standbys in step than they should have.
	Short []copiedReplica
}

type copiedReplica struct {
	spec crdt.Spec
	api.Protection
}

// CountCopies takes the census that the check of copies and the metrics share.
func CountCopies(w plan.World) CopyCensus {
	c := CopyCensus{
		ByState: map[crdt.CopyState]int{crdt.CopyInStep: 0, crdt.CopyCatchingUp: 0, crdt.CopyBehind: 0, crdt.CopyLost: 0},
		ByLoss:  map[plan.Loss]int{plan.LossNothing: 0, plan.LossSeconds: 0, plan.LossSinceTime: 0, plan.LossEverything: 0},
	}
	// A small network cannot have all the copies that a spec asks for, and its operator knows that.
	possible := -1
	for _, n := range w.Nodes {
		if n.Labels[plan.CopiesLabel] == plan.CopiesKept {
			possible++
		}
	}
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
