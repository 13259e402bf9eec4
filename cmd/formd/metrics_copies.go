package main

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/api"
)

// copyCensus counts the copies of all instances.
type copyCensus struct {
	byState     map[crdt.CopyState]int
	behindBytes uint64
	byLoss      map[plan.Loss]int // replicas
	// short are the replicas with fewer standbys in step than they should have.
	short []copiedReplica
}

type copiedReplica struct {
	spec crdt.Spec
	api.Protection
}

func countCopies(w plan.World) copyCensus {
	c := copyCensus{
		byState: map[crdt.CopyState]int{crdt.CopyInStep: 0, crdt.CopyCatchingUp: 0, crdt.CopyBehind: 0, crdt.CopyLost: 0},
		byLoss:  map[plan.Loss]int{plan.LossNothing: 0, plan.LossSeconds: 0, plan.LossSinceTime: 0, plan.LossEverything: 0},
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
			c.byLoss[p.Loss]++
			for _, standby := range p.Copies {
				c.byState[standby.State]++
				c.behindBytes += standby.BehindBytes
			}
			if p.InStep < min(p.Wanted, possible) || p.NeedsOwner {
				c.short = append(c.short, copiedReplica{spec, p})
			}
		}
	}
	return c
}
