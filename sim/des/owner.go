package des

import (
	"crypto/ed25519"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
)

// owner is a simulated owner of instances.
type owner struct {
	key    ed25519.PrivateKey
	author *crdt.Author
	raws   [][]byte // all its statements
}

func (s *Sim) ownerAt(i int) *owner {
	for len(s.owners) <= i {
		key := s.deriveKey("owner", len(s.owners))
		a, err := authors.NewFrom(key, s.network, nil, authorDraws(s, len(s.owners)))
		if err != nil {
			s.engineError("owner: %v", err)
			return nil
		}
		a.Now = func() time.Time { return time.Unix(wallStart, 0) }
		s.owners = append(s.owners, &owner{key: key, author: a})
	}
	return s.owners[i]
}

func authorDraws(s *Sim, i int) *rand.ChaCha8 {
	return rand.NewChaCha8([32]byte(s.deriveKey("author", i).Seed()))
}

// Ship makes an owner submit a new instance to a node, which acknowledges it once it is on disk. It
// returns the instance's ID.
func (s *Sim) Ship(ownerNo, i int, spec appspec.Spec) string {
	id, raws, err := s.ownerAt(ownerNo).author.Create(spec)
	if err != nil {
		s.engineError("ship: %v", err)
		return ""
	}
	s.submitAsOwner(ownerNo, i, raws, spec.Pack, nil)
	return id
}

// Set makes an owner change an instance through a node.
func (s *Sim) Set(ownerNo, i int, id string, change func(*appspec.Spec)) {
	s.changeInstance(ownerNo, i, id, s.withOlderTool(change))
}

func (s *Sim) changeInstance(ownerNo, i int, id string, change func(*appspec.Spec)) {
	raws, err := s.ownerAt(ownerNo).author.Set(id, change)
	if err != nil {
		s.engineError("set: %v", err)
		return
	}
	s.submitAsOwner(ownerNo, i, raws, "", nil)
}

// Delete makes an owner delete an instance through a node. It calls acked, if not nil, when the
// deletion is acknowledged.
func (s *Sim) Delete(ownerNo, i int, id string, acked func()) {
	raws, err := s.ownerAt(ownerNo).author.Delete(id)
	if err != nil {
		s.engineError("delete: %v", err)
		return
	}
	s.submitAsOwner(ownerNo, i, raws, "", acked)
}

// Rest stops the changes that Changes started.
func (s *Sim) Rest() { s.resting = true }

// Changes makes owners restart random instances through random nodes until Rest. The intervals are
// random, with the given mean.
func (s *Sim) Changes(mean time.Duration) {
	rng := chance.Stream(s.cfg.Seed, useWorld, uint64(len(s.nodes)), 1)
	wait := func() time.Duration { return time.Duration(rng.ExpFloat64() * float64(mean)) }
	var next func()
	next = func() {
		if s.resting {
			return
		}
		if len(s.owners) == 0 { // nothing is shipped yet
			s.Do(wait(), next)
			return
		}
		owner := rng.IntN(len(s.owners))
		mine, up := s.Instances(owner), s.Honest()
		if len(mine) > 0 && len(up) > 0 {
			s.Set(owner, up[rng.IntN(len(up))], mine[rng.IntN(len(mine))].ID, func(spec *appspec.Spec) { spec.Restart++ })
			s.Seen["an owner changed something"]++
		}
		s.Do(wait(), next)
	}
	s.Do(wait(), next)
}

// Owners returns the number of owners.
func (s *Sim) Owners() int { return len(s.owners) }

// Instances returns an owner's instances, according to its own statements.
func (s *Sim) Instances(ownerNo int) []appspec.Spec { return s.ownerAt(ownerNo).author.Instances() }

// submitAsOwner records an owner's new statements and submits them to a node, with a pack if one is
// named.
func (s *Sim) submitAsOwner(ownerNo, i int, raws [][]byte, pack string, acked func()) {
	o := s.ownerAt(ownerNo)
	o.raws = append(o.raws, raws...)
	s.indexContracts()
	s.submitToNode(i, raws, pack, acked)
}

func (s *Sim) submitToNode(i int, raws [][]byte, pack string, acked func()) {
	n := s.nodes[i]
	if !n.isUp {
		s.engineError("statements are submitted to %v, which is down", n)
		return
	}
	var vs []stmt.Verified
	for _, raw := range raws {
		v, err := s.pool.verifyOnce(raw)
		if err != nil {
			s.engineError("submit: %v", err)
			return
		}
		vs = append(vs, v)
	}
	if pack != "" {
		n.receiveShippedPack(pack)
	}
	b := &submission{n.i, raws, pack, acked}
	s.submissions = append(s.submissions, b)
	var refused error
	refused = n.commitStatements(vs, func() {
		s.submissions = slices.DeleteFunc(s.submissions, func(o *submission) bool { return o == b })
		if errors.Is(refused, crdt.ErrPending) || errors.Is(refused, crdt.ErrNotMember) {
			// They are pending in memory, which is not an acknowledgement (statesync.Replica.Submit).
			s.Seen["an owner was told that something is missing"]++
			s.Do(resubmitDelay, func() { s.resubmitElsewhere(b) })
			return
		}
		s.acked = append(s.acked, vs...)
		if acked != nil {
			acked()
		}
	})
}

// submission is what an owner has submitted to a node that has not acknowledged it yet.
type submission struct {
	at    int32
	raws  [][]byte
	pack  string
	acked func()
}

const resubmitDelay = 5 * time.Second

// resubmitUnacknowledged makes owners submit to other nodes what node i had not acknowledged when
// it stopped.
func (s *Sim) resubmitUnacknowledged(i int32) {
	isLost := func(b *submission) bool { return b.at == i }
	again := lists.Filter(s.submissions, isLost)
	s.submissions = slices.DeleteFunc(s.submissions, isLost)
	for _, b := range again {
		s.Do(resubmitDelay, func() { s.resubmitElsewhere(b) })
	}
}

func (s *Sim) resubmitElsewhere(b *submission) {
	up := s.Reachable()
	if len(up) == 0 {
		s.Do(resubmitDelay, func() { s.resubmitElsewhere(b) })
		return
	}
	s.Seen["an owner went to another node"]++
	rng := chance.Stream(s.cfg.Seed, useAgain, uint64(s.Seen["an owner went to another node"]))
	s.submitToNode(up[rng.IntN(len(up))], b.raws, b.pack, b.acked)
}
