package shiptest

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

var lastInStep = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// StandbyPart returns the part of a claim that describes a standby of B.
func (p Pair) StandbyPart(listed bool) *crdt.Copy {
	return &crdt.Copy{Origin: 7, Epoch: clienttest.FirstEpoch, Holder: p.B.Key, HasCopy: true, Whole: true, Listed: listed, InStepAt: lastInStep.Unix()}
}

// Hold makes a member the replica's holder.
func (p Pair) Hold(m clienttest.Member, epoch uint64, move crdt.MoveResult, peers ...crdt.CopyPeer) {
	m.Publish(p.ID, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Generation: epoch, Move: move, Copy: &crdt.Copy{
		Origin: 7, Epoch: epoch, Holder: m.Key, Generation: epoch, Holds: true, HasCopy: true, Whole: true, Listed: true, Peers: peers,
	}})
}

// KillHolder lets the standby find that it needs the owner.
func (p Pair) KillHolder() {
	p.Dead.Store(p.B.Key, true)
	part := p.StandbyPart(true)
	part.Waits, part.Missing, part.NeedsOwner = "too few voters answer", []stmt.Key{p.B.Key}, true
	p.A.Publish(p.ID, crdt.Claim{CopyOnly: true, Copy: part})
}

// Pair is a replica on the node b, with one standby: the node a, which the client is connected to.
type Pair struct {
	*clienttest.Node
	Client *client.Client
	ID     string
	A, B   clienttest.Member
}

// NewPair ships a database whose REPLICATE is mode.
func NewPair(t *testing.T, mode string, standby crdt.CopyState) Pair {
	t.Helper()
	n := clienttest.NewNode(t)
	p := Pair{Node: n, A: n.Join("a", clienttest.NodeKey), B: n.Join("b", clienttest.Key(10)), Client: n.Dial()}
	p.ID = Apply(t, p.Client, ship.Request{Pack: clienttest.PutDatabase(t, p.Client, "db", mode)})
	if mode == "off" {
		p.B.Publish(p.ID, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true})
		return p
	}
	peer := crdt.CopyPeer{Node: p.A.Key, State: standby, Roles: crdt.WantedStandby}
	if standby == crdt.CopyInStep {
		peer.Roles |= crdt.ListedStandby
	}
	p.Hold(p.B, clienttest.FirstEpoch, crdt.MoveResult{}, peer)
	p.A.Publish(p.ID, crdt.Claim{CopyOnly: true, Copy: p.StandbyPart(standby == crdt.CopyInStep)})
	return p
}
