package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Copy is a node's part in the data of one slot: it runs the replica, keeps a copy of its disks, or
// votes on who runs it. A Copy only informs. The nodes decide by the record that the voters keep. A
// Copy in a Claim is never modified.
type Copy struct {
	// Origin is random, and is the same for all nodes that have the same data.
	Origin uint64 `cbor:"origin"`
	// Epoch and Holder are from the newest record that the node knows.
	Epoch  uint64   `cbor:"epoch,omitempty"`
	Holder stmt.Key `cbor:"holder,omitzero"`
	// Generation is the highest generation of the claims on this data that the node has seen.
	Generation uint64 `cbor:"gen,omitempty"`

	Holds   bool `cbor:"holds,omitempty"`  // the node is the holder, and may run the VM
	HasCopy bool `cbor:"has,omitempty"`    // it keeps or receives a copy
	Whole   bool `cbor:"whole,omitempty"`  // that copy is usable
	Listed  bool `cbor:"listed,omitempty"` // the record names that copy
	// Parked is true if the holder has no room to run the VM, and only keeps the data.
	Parked bool `cbor:"parked,omitempty"`
	// UnsyncedSeconds is the age at which the holder's guest syncs a write by itself; 0: unknown.
	UnsyncedSeconds uint8 `cbor:"unsynced,omitempty"`
	// Unsafe is true while a restore is in the spec and the standbys lack some of the holder's data.
	Unsafe bool `cbor:"unsafe,omitempty"`
	// InStepAt is when the holder last reached this standby, in Unix seconds. A standby publishes it
	// only while the slot has no holder that answers.
	InStepAt int64 `cbor:"at,omitempty"`
	// FailedAt is the Spec.Generation at which the replica failed on this node; 0: it did not.
	FailedAt uint64 `cbor:"failed,omitempty"`

	// Waits tells why the node has not become the holder, although it tries. Missing are the nodes
	// that must answer. NeedsOwner means that only a Takeover helps if they never do.
	Waits      string     `cbor:"waits,omitempty"`
	Missing    []stmt.Key `cbor:"missing,omitempty"`
	NeedsOwner bool       `cbor:"owner,omitempty"`

	// Peers are the holder's standbys and voters.
	Peers []CopyPeer `cbor:"peers,omitempty"`
	// Handover is the holder's progress in passing the replica to the peer that is the Target.
	Handover Handover `cbor:"hand,omitempty"`
	// Restarts tells why that handover stops the VM, if the VM ran. The target repeats it.
	Restarts string `cbor:"restarts,omitempty"`
	// Prepared is the Spec.Generation for which that target has the pack, the secrets and room.
	Prepared uint64 `cbor:"prepared,omitempty"`
	// Trial is, from a standby, how the holder last fared with a release on trial. The holder's claim
	// may be gone before its successor reads it.
	Trial ReleaseState `cbor:"release,omitzero"`
}

// CopyPeer is a standby or a voter, as the holder sees it.
type CopyPeer struct {
	Node  stmt.Key  `cbor:"n"`
	State CopyState `cbor:"s,omitempty"` // empty if the node only votes
	Roles CopyRoles `cbor:"r,omitempty"`
	// BehindBytes is rounded. InStepAt is in Unix seconds, and is 0 while the peer is in step.
	BehindBytes uint64 `cbor:"b,omitempty"`
	InStepAt    int64  `cbor:"t,omitempty"`
	Problem     string `cbor:"p,omitempty"`
}

// CopyState tells how a standby keeps up with the holder.
type CopyState string

// The states of a standby.
const (
	CopyInStep     CopyState = "in-step"
	CopyCatchingUp CopyState = "catching-up"
	CopyBehind     CopyState = "behind"
	CopyLost       CopyState = "lost"
)

// CopyRoles is a set of the roles below.
type CopyRoles uint64

// The roles of a peer.
const (
	WantedStandby CopyRoles = 1 << iota // the holder wants it to keep a copy
	WantedVoter                         // the holder wants it to vote
	ListedStandby                       // the record names its copy
	ListedVoter                         // the record names it as a voter
	Target                              // the replica moves to it
)

// Is reports whether the peer has one of these roles.
func (p CopyPeer) Is(roles CopyRoles) bool { return p.Roles&roles != 0 }

// Handover is a step of a move.
type Handover uint64

// The steps after the target has been prepared.
const (
	HandoverStopping Handover = 1 + iota // the VM shuts down
	HandoverReleased                     // the target may take over
	HandoverLive                         // the VM runs, and its memory goes to the target; the other two may follow
)

// MoveResult names the last Move of a slot that has ended. That move is not carried out again.
type MoveResult struct {
	ID     string `cbor:"id"`
	Failed string `cbor:"failed,omitempty"` // why; empty if the replica has moved
	// Restarted tells why a VM that ran has moved without its memory.
	Restarted string `cbor:"restarted,omitempty"`
}

// Limits of a published Copy and MoveResult. A writer cuts longer lists and texts.
const (
	maxCopyPeers = 2 * appspec.MaxCopies
	maxCopyText  = 120
	// shortText is what remains of the texts of a claim that would not fit MaxClaim otherwise.
	shortText = 24
)

// String shows the values, so that a printed Claim does not contain an address.
func (c *Copy) String() string {
	if c == nil {
		return "<nil>"
	}
	return fmt.Sprintf("%+v", *c)
}

// claimCopy is a Copy in a claim's body. It has no Holder if that is the claim's author.
type claimCopy Copy

// UnmarshalCBOR reads a value of another shape as no copy, for the reason given at claimCode.
func (c *claimCopy) UnmarshalCBOR(b []byte) error {
	if stmt.Unmarshal(b, (*Copy)(c)) != nil || c.Generation > MaxGeneration {
		*c = claimCopy{}
	}
	return nil
}

func (c *claimCopy) isSet() bool { return c != nil && c.Origin != 0 }

func (c *claimCopy) toCopy(author stmt.Key) *Copy {
	if !c.isSet() {
		return nil
	}
	out := Copy(*c)
	if out.Holder.IsZero() && out.Epoch != 0 {
		out.Holder = author
	}
	return &out
}

func (c *Copy) encode(author stmt.Key) *claimCopy {
	if c == nil {
		return nil
	}
	out := claimCopy(*c)
	if out.Holder == author {
		out.Holder = stmt.Key{}
	}
	out.Missing = out.Missing[:min(len(out.Missing), appspec.MaxCopies)]
	out.Peers = slices.Clone(out.Peers[:min(len(out.Peers), maxCopyPeers)])
	out.cutTexts(maxCopyText)
	return &out
}

func (c *claimCopy) cutTexts(n int) {
	c.Waits, c.Restarts, c.Trial.Undone = cutReason(c.Waits, n), cutReason(c.Restarts, n), cutReason(c.Trial.Undone, n)
	for i := range c.Peers {
		c.Peers[i].Problem = cutReason(c.Peers[i].Problem, n)
	}
}

// claimMove is a MoveResult in a claim's body.
type claimMove MoveResult

// UnmarshalCBOR reads a value of another shape as zero, for the reason given at claimCode.
func (m *claimMove) UnmarshalCBOR(b []byte) error {
	if stmt.Unmarshal(b, (*MoveResult)(m)) != nil {
		*m = claimMove{}
	}
	return nil
}

func (m MoveResult) encode() claimMove {
	return claimMove{cutText(m.ID, appspec.MaxMoveID), cutReason(m.Failed, maxCopyText), cutReason(m.Restarted, maxCopyText)}
}

// shrink removes the least important detail of a copy or a move, and reports whether there was one.
// The caller repeats it until the body fits. Afterwards it may cut the reason.
func (b *claimBody) shrink(size int) bool {
	c := b.Copy
	if c == nil {
		c = &claimCopy{}
	}
	hasLongProblem := func(p CopyPeer) bool { return len(p.Problem) > shortText }
	switch {
	case b.Kernel != "" || b.WokenBy != "":
		b.Kernel, b.WokenBy = "", ""
	case b.Copy == nil && b.Move.ID == "":
		return false
	case max(len(c.Waits), len(c.Restarts), len(c.Trial.Undone)) > shortText || slices.ContainsFunc(c.Peers, hasLongProblem):
		c.cutTexts(shortText)
	case size-max(len(b.Reason)-shortText, 0) <= MaxClaim:
		return false
	case len(b.Move.Failed) > shortText || len(b.Release.Undone) > shortText:
		b.Move.Failed, b.Release.Undone = cutReason(b.Move.Failed, shortText), cutReason(b.Release.Undone, shortText)
	case len(b.Move.Restarted) > shortText:
		b.Move.Restarted = cutReason(b.Move.Restarted, shortText)
	case len(c.Missing) > 1:
		c.Missing = c.Missing[:1]
	case c.Trial != ReleaseState{}: // only beside the claim of a former holder
		c.Trial = ReleaseState{}
	case len(c.Peers) > 0:
		c.Peers = c.Peers[:len(c.Peers)-1]
	default:
		return false
	}
	return true
}

// Copies returns the registers on a live instance that have a Copy, sorted by (Slot, Node): claims,
// and those that are CopyOnly. Like Claims, it includes only the nodes that Spec.Operators allows.
func (v *View) Copies(id string) []Claim {
	iv, ok := v.insts.get(id)
	if !ok || iv.spec == nil {
		return nil
	}
	if len(iv.spec.Operators) == 0 {
		return iv.copies
	}
	return lists.Filter(iv.copies, func(c Claim) bool { return v.MayRun(iv.spec, c.Node) })
}

// setCopies decodes the registers that have a Copy.
func (iv *instView) setCopies(held claimList) {
	for _, c := range held {
		if c.hasCopy && iv.spec.Owner == c.key.owner {
			iv.copies = append(iv.copies, iv.shareInstanceID(c.toClaim()))
		}
	}
	slices.SortFunc(iv.copies, compareClaims)
}
