package crdt

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/internal/noderecord"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Publisher decides which statements a node must sign to publish its record and its claims. The
// caller signs them and persists the boot epoch.
type Publisher struct {
	epoch       uint64 // boot epoch; 0 until the first publication of this run
	seq         uint64
	StoredEpoch uint64  // the last epoch that was persisted
	seen        uint64  // the highest epoch of this node seen in statements from outside
	node        *Node   // the wanted record
	Claims      []Claim // the wanted claims; nil until they are first set
	published   map[claimKey]publishedClaim

	extendBody func(stmt.Kind, []byte) []byte // see Registers.Further

	Status  RunStatus
	floor   Version // published in the node record; earlier claims are void
	renewed Version // the version at which all claims were last re-signed; zero once that floor is published
	// replayable counts the claims since the last floor on instances that a cutoff may delete. Such a claim leaves no
	// tombstone, so only the floor keeps a hostile peer from filling this node's registers with old ones.
	replayable int
}

// NewPublisher starts a run with the given ID (0 for none) after the boot epoch stored.
func NewPublisher(run, stored uint64) Publisher {
	return Publisher{StoredEpoch: stored, Status: RunStatus{runInfo: runInfo{Run: run}}}
}

// SetNode sets the wanted node record to a copy of n.
func (o *Publisher) SetNode(n Node) {
	n = noderecord.Clone(n)
	o.node = &n
}

// publishedClaim is a wanted claim, without Epoch and Seq, and the statement known to publish it.
// It saves encoding the claims that have not changed.
type publishedClaim struct {
	claim Claim
	id    stmt.ID
}

// maxTombstones is how many tombstones a node keeps before it raises its floor above them.
const maxTombstones = 256

// maxReplayable is the same limit for Publisher.replayable.
const maxReplayable = 1024

// Signer signs one of the node's registers with the next seq.
type Signer func(kind stmt.Kind, body []byte) (*stmt.Statement, error)

// NextVersion returns the version for the next statement. At the first call, and after a later epoch
// of self was seen, it starts an epoch above all that the disk or s knows. It calls persist with
// that epoch first, and fails if persist fails.
func (o *Publisher) NextVersion(s *State, self stmt.Key, persist func(epoch uint64) error) (Version, error) {
	if o.epoch <= o.seen {
		last := max(o.StoredEpoch, o.epoch, o.seen)
		if n := s.nodes.get(self); n != nil {
			last = max(last, n.epoch)
		}
		for _, c := range s.byNode.get(self) {
			last = max(last, c.epoch)
		}
		if err := persist(last + 1); err != nil {
			return Version{}, err
		}
		o.StoredEpoch, o.epoch, o.seq = last+1, last+1, 0
	}
	o.seq++
	return Version{Epoch: o.epoch, Seq: o.seq}, nil
}

// Observe checks a statement that came from outside; err is the result of applying it. Observe
// reports whether an earlier run of this node got further than the disk recorded. The caller must
// then publish everything again.
func (o *Publisher) Observe(s *State, self stmt.Key, st *stmt.Statement, err error) (republish bool) {
	if st.Author != self || (st.Kind != stmt.KindNode && st.Kind != stmt.KindClaim) || (err != nil && !Transient(err)) {
		return false
	}
	if o.epoch > 0 && (st.Epoch < o.epoch || (st.Epoch == o.epoch && st.Seq <= o.seq)) {
		n, foreign := o.sameEpochRecord(st)
		if !foreign {
			return false
		}
		o.Status.observeForeign(n)
	} else if held := s.nodes.get(self); held != nil && st.Kind == stmt.KindNode {
		o.Status.observeForeign(held.node) // the stored record, because its signature was verified
	}
	o.seen = max(o.seen, st.Epoch)
	return o.epoch > 0 && (!o.Status.YieldedToTwin || o.Status.OwesAnswer)
}

// SignTwinAnswer signs the record with which a run that gave way tells its twin about itself,
// unless the twin knows already.
func (o *Publisher) SignTwinAnswer(s *State, self stmt.Key, sign Signer) ([]*stmt.Statement, error) {
	if !o.Status.OwesAnswer || o.node == nil {
		return nil, nil
	}
	o.Status.OwesAnswer = false
	return o.SignNodeChange(s, self, sign)
}

// SignNodeChange signs the node record, unless none is set or the published one has the same body.
func (o *Publisher) SignNodeChange(s *State, self stmt.Key, sign Signer) ([]*stmt.Statement, error) {
	if o.node == nil {
		return nil, nil
	}
	held := s.nodes.get(self)
	if held != nil && (rec{epoch: o.floor.Epoch, seq: o.floor.Seq}).isBefore(held.floor) {
		o.floor = held.floor // an earlier run's floor
	}
	o.Status.resumeFrom(held)
	body, err := o.nodeBody()
	if err != nil {
		return nil, err
	}
	if held != nil && held.epoch == o.epoch && held.epoch >= o.seen && held.hasBody(body) {
		return nil, nil
	}
	st, err := sign(stmt.KindNode, body)
	if err != nil {
		return nil, err
	}
	o.Status.markPublished(st.Epoch)
	return []*stmt.Statement{st}, nil
}

func (o *Publisher) nodeBody() ([]byte, error) {
	body, err := noderecord.Encode(*o.node, o.floor, noderecord.RunInfo(o.Status.runInfo))
	if err == nil && o.extendBody != nil {
		body = o.extendBody(stmt.KindNode, body)
	}
	return body, err
}

func (o *Publisher) claimBody(c Claim, gone bool) ([]byte, error) {
	body, err := EncodeClaim(c, gone)
	if err == nil && o.extendBody != nil {
		body = o.extendBody(stmt.KindClaim, body)
	}
	return body, err
}

// PruneTombstones must be called periodically. It limits the node's tombstones, and voids claims of
// earlier runs that the disk has lost. One call re-signs all claims. The next call signs a node
// record whose floor voids all older claims. The pause lets the new claims spread first; otherwise
// peers would briefly see the node without claims.
func (o *Publisher) PruneTombstones(s *State, self stmt.Key, sign Signer) (out []*stmt.Statement, unfit, err error) {
	if o.node == nil || o.Claims == nil || o.epoch == 0 {
		return nil, nil, nil
	}
	if floor := o.renewed; floor != (Version{}) {
		o.renewed = Version{}
		for _, c := range s.byNode.get(self) {
			if !c.isTombstone() && c.isBefore(floor) {
				return nil, nil, nil // a claim could not be re-signed: start over
			}
		}
		o.floor, o.replayable = floor, 0
		out, err = o.SignNodeChange(s, self, sign)
		return out, nil, err
	}
	if o.replayable <= maxReplayable && o.countTombstones(s, self) <= s.tombstoneLimit(self) && (o.epoch == 1 || o.floor.Epoch >= o.epoch) {
		return nil, nil, nil
	}
	if out, unfit, err = o.SignClaimChanges(s, self, sign, true); err != nil {
		return nil, unfit, err
	}
	o.renewed = Version{Epoch: o.epoch, Seq: o.seq - uint64(len(out)) + 1}
	return out, unfit, nil
}

func (o *Publisher) countTombstones(s *State, self stmt.Key) int {
	return lists.Count(s.byNode.get(self), (*claimReg).isTombstone)
}

// SignClaimChanges signs the differences between the wanted and the published claims. With anew, it
// signs all wanted claims. unfit describes the claims that cannot be published.
func (o *Publisher) SignClaimChanges(s *State, self stmt.Key, sign Signer, anew bool) (out []*stmt.Statement, unfit, err error) {
	bodies, wants, published := map[claimKey][]byte{}, map[claimKey]Claim{}, map[claimKey]publishedClaim{}
	var bad []error
	room := s.claimRoom(self)
	for _, c := range o.Claims {
		doc, err := appspec.ParseDocID(c.Instance)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		if c.Owner.IsZero() {
			if d := s.docs.get(doc); d != nil {
				c.Owner = d.owner
			}
		}
		if ow := s.owners[c.Owner]; c.Owner.IsZero() || (ow != nil && ow.dead[doc]) {
			continue
		}
		k := claimKey{self, doc, c.Owner, c.Slot}
		c.Epoch, c.Seq = 0, 0
		held := s.findClaim(k)
		if was := o.published[k]; !anew && held != nil && held.id == was.id && held.epoch >= o.seen && was.claim == c {
			published[k] = was
			delete(bodies, k) // of two claims on one slot, the last counts
			continue
		}
		if (held == nil || held.isTombstone()) && bodies[k] == nil {
			if room--; room < 0 {
				bad = append(bad, fmt.Errorf("instance %s: %w: this node's budget has no room for another claim", c.Instance, ErrQuota))
				continue
			}
		}
		body, err := o.claimBody(c, false)
		if err != nil {
			bad = append(bad, fmt.Errorf("instance %s: %w", c.Instance, err))
			continue
		}
		bodies[k], wants[k] = body, c
		delete(published, k)
	}
	for _, c := range s.byNode.get(self) { // signed in sorted order below
		k := c.key
		if _, same := published[k]; same {
			continue
		}
		if _, wanted := bodies[k]; wanted {
			st, err := stmt.Reread(c.raw)
			if err == nil && string(st.Body) == string(bodies[k]) && c.epoch >= o.seen && !anew {
				delete(bodies, k)
				published[k] = publishedClaim{wants[k], c.id}
			}
			continue
		}
		if c.isTombstone() && c.epoch >= o.seen {
			continue
		}
		body, err := o.claimBody(Claim{Instance: k.doc.String(), Slot: k.slot, Owner: k.owner}, true)
		if err != nil {
			return nil, nil, err
		}
		bodies[k] = body
	}
	o.published = published
	for _, k := range slices.SortedFunc(maps.Keys(bodies), claimKey.compareNames) {
		st, err := sign(stmt.KindClaim, bodies[k])
		if err != nil {
			return nil, nil, err
		}
		if d := s.docs.get(k.doc); d != nil && d.counter>>roundShift > 0 && s.findClaim(k) == nil {
			o.replayable++
		}
		out = append(out, st)
	}
	return out, errors.Join(bad...), nil
}

// Registers signs one node's registers, like Replica.SetNode and Replica.SetClaims, but without
// disk or network. The caller must apply, store and spread the returned statements in order.
type Registers struct {
	own  Publisher
	key  ed25519.PrivateKey
	self stmt.Key
	net  stmt.NetworkID
}

// NewRegisters starts a run of the node with this private key. stored is the boot epoch of its last
// run, or 0 for the first.
func NewRegisters(key ed25519.PrivateKey, network stmt.NetworkID, stored uint64) *Registers {
	return &Registers{own: NewPublisher(0, stored), key: key, self: stmt.KeyOf(key), net: network}
}

// Epoch returns this run's boot epoch, which the caller keeps for the next run. It is 0 before the
// first statement.
func (r *Registers) Epoch() uint64 { return r.own.epoch }

// SetRunID sets the run ID that the node record carries: see ReplicaConfig.Run.
func (r *Registers) SetRunID(run uint64) { r.own.Status.Run = run }

// MayDecide reports whether the node may act on the state that peers had at began, because no twin
// has answered. Set alone if there is no peer to ask. On true, the caller publishes the node
// record; on false, it asks again later.
func (r *Registers) MayDecide(began, now time.Duration, alone bool) bool {
	ok, _ := r.own.MayDecide(began, now, alone)
	return ok
}

// YieldedToTwin reports whether a twin continues with the node's key. This run then publishes
// nothing more.
func (r *Registers) YieldedToTwin() bool { return r.own.Status.YieldedToTwin }

// Further passes all later bodies through f before they are signed. The simulator uses it to add
// the fields of a later version.
func (r *Registers) Further(f func(stmt.Kind, []byte) []byte) { r.own.extendBody = f }

// Node returns the statements that make n the node's record in s.
func (r *Registers) Node(s *State, n Node) ([]stmt.Verified, error) {
	r.own.node = &n
	return r.verifyAll(r.own.SignNodeChange(s, r.self, r.signerFor(s)))
}

// Claims returns the statements that make claims the node's complete set of claims in s.
func (r *Registers) Claims(s *State, claims []Claim) ([]stmt.Verified, error) {
	r.own.Claims = append([]Claim{}, claims...)
	sts, unfit, err := r.own.SignClaimChanges(s, r.self, r.signerFor(s), false)
	return r.verifyAll(sts, errors.Join(unfit, err))
}

// Tidy returns the statements that limit the node's tombstones. Call it about every 30 seconds.
func (r *Registers) Tidy(s *State) ([]stmt.Verified, error) {
	sts, unfit, err := r.own.PruneTombstones(s, r.self, r.signerFor(s))
	return r.verifyAll(sts, errors.Join(unfit, err))
}

// Notice checks a statement that came from outside; applied is the result of applying it to s. If
// an earlier run got further than the disk recorded, Notice returns all registers signed again.
func (r *Registers) Notice(s *State, v stmt.Verified, applied error) ([]stmt.Verified, error) {
	if !r.own.Observe(s, r.self, v.Statement(), applied) {
		return nil, nil
	}
	if r.own.Status.YieldedToTwin {
		return r.verifyAll(r.own.SignTwinAnswer(s, r.self, r.signerFor(s)))
	}
	out, err := r.own.SignNodeChange(s, r.self, r.signerFor(s))
	if err != nil {
		return nil, err
	}
	sts, unfit, err := r.own.SignClaimChanges(s, r.self, r.signerFor(s), false)
	return r.verifyAll(append(out, sts...), errors.Join(unfit, err))
}

func (r *Registers) signerFor(s *State) Signer {
	return func(kind stmt.Kind, body []byte) (*stmt.Statement, error) {
		v, _ := r.own.NextVersion(s, r.self, func(uint64) error { return nil }) // the caller keeps the epoch
		return stmt.Make(r.key, stmt.Statement{Kind: kind, Network: r.net, Epoch: v.Epoch, Seq: v.Seq, Body: body})
	}
}

func (r *Registers) verifyAll(sts []*stmt.Statement, err error) ([]stmt.Verified, error) {
	if err != nil {
		return nil, err
	}
	out := make([]stmt.Verified, len(sts))
	for i, st := range sts {
		if out[i], err = stmt.Check(st.Raw, r.net); err != nil {
			return nil, err
		}
	}
	return out, nil
}
