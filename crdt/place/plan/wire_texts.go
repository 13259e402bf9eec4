package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/codes"
)

// This file has the texts that Plan writes to Claim.Reason. A claim is a signed statement, so these
// bytes reach nodes of other versions, and the simulator's hashes depend on them. Reword them only
// with care. Reasons also quote the errors of VMs, fetches, secrets and leases, and the results of
// UnsupportedReason, TooFewVotersReason, overQuota and shrinkRefusal.

func setReason(c *crdt.Claim, code codes.Code, text string) { c.SetReason(codes.Why{Code: code}, text) }

// A claim omits the code that one of these prefixes implies; see package codes.
const (
	reasonHandsOver     = "hands over to "          // the replica serves until the new holder is ready
	reasonStopping      = "stopping"                // the VM is shutting down
	ReasonChangeRefused = "the change is refused: " // the replica keeps its old settings
	reasonFetchesNext   = "fetches its next pack"   // the old VM runs until the pack is complete
)

// Reasons of claims that the node keeps.
const (
	reasonAwaitsLease     = "waits for the lease"
	reasonAwaitsRollout   = "waits for its turn in the rollout"
	reasonStartsBeside    = "starts the new release beside the old one"
	reasonSwitches        = "switches to the new release"
	reasonUndone          = ReasonChangeRefused + "it did not become ready, so the previous release runs"
	reasonDraining        = "this node drains: waits for another node to take it"
	reasonDrainingVolumes = "this node is draining, but the replica stays: its volumes are here"
	reasonDrainingData    = "this node is draining, but the replica stays: its data is here, and has no copies"
	reasonBootTimeout     = "the guest did not come up within %v"
	reasonMoves           = "it moves to %s"
	reasonMovesLater      = "it moves to %s once that node is ready for it"
	reasonNoSuccessor     = ", and no standby can take it over"
	reasonNoRoom          = "its node has no room for it"
	reasonParked          = "its node cannot run it, and keeps its data for a node that can"
	reasonLostOnlyCopy    = "its node has lost the only copy of its data; restore a backup with form restore"
	reasonNoCPUs          = "its node has not enough CPUs free"
	reasonNoMemory        = "its node has not enough memory free"
	reasonNoDisk          = "its node has not enough disk free"
)

// Reasons of claims that the node gives up.
const (
	reasonSurplus      = "surplus: %s runs this replica"
	reasonMoveFailed   = "not ready on this node; %s keeps running the replica"
	reasonSecondSlot   = "this node runs another replica of the instance"
	reasonForbidden    = "this node may not run it any more"
	reasonTakenOver    = "%s has its newest data"
	reasonLostCopy     = "this node has lost its copy of the data"
	reasonScaledDown   = "scaled down"
	reasonDeleted      = "the instance was deleted"
	reasonOwnerRemoved = "its owner was taken out of the network"

	reasonVouchWithdrawn = reasonForbidden + ", because its vouch was withdrawn"
)
