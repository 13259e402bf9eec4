// Package history defines the events that a node keeps and serves. Their kinds and JSON names never change.
package history

import (
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// KindProgramKilled is the kind of the event about a program that did not stop in time.
const KindProgramKilled = "program-killed"

// KindInstanceCreated is the kind of the event about an instance that is new to a synchronised node.
const KindInstanceCreated = "instance-created"

// KindInstanceDeleted is the kind of the event about an instance that its owner has deleted.
const KindInstanceDeleted = "instance-deleted"

// The kinds of a node's events about its own formd. After a crash, the next start records the stop.
const (
	KindFormdStarted = "formd-started"
	KindFormdStopped = "formd-stopped"
	KindSynchronised = "synchronised"
)

// The kinds of the events that change the state of a node.
const (
	KindNodeDead    = "node-dead"
	KindNodeAlive   = "node-alive"
	KindNodeJoined  = "node-joined"
	KindNodeLeft    = "node-left"
	KindDraining    = "draining"
	KindNotDraining = "not-draining"
)

// The kinds of the events about placement. A node stores them in a log of their own, so that the replicas of a large
// swarm do not push its other events out.
const (
	KindReplicaStarted = "replica-started" // on a node, and no other had it
	KindReplicaMoved   = "replica-moved"   // to a node; the former one may still have it
	KindReplicaLeft    = "replica-left"
)

// The kinds of the events about a node that had a part of an instance, and may have kept it. They are stored with the
// events about placement, and are about the whole instance.
const (
	KindCopyLeft    = "copy-left"    // the node no longer reports a copy
	KindSecretsLeft = "secrets-left" // the node is no longer a standby, or a recipient of the secrets
)

// PastEvent is one entry of a node's history.
type PastEvent struct {
	Time time.Time `json:"time"`
	Kind string    `json:"kind"` // a fixed value for programs
	// Node is the node that the event is about, or zero.
	Node stmt.Key `json:"node,omitzero"`
	// Instance, Name and Owner identify the instance that the event is about, if any. Slot is the
	// replica, or -1 for the whole instance.
	Instance string   `json:"instance,omitempty"`
	Name     string   `json:"name,omitempty"`
	Owner    stmt.Key `json:"owner,omitzero"`
	Slot     int      `json:"slot"`
	// Signer is the key that signed the session of an exec, a terminal or an access to volumes.
	Signer stmt.Key `json:"signer,omitzero"`
	// Hosts are the hosts that a deleted instance named.
	Hosts []stmt.Key `json:"hosts,omitempty"`
	// Fence, HadPassword and Turns are the last that the node knew of a deleted instance.
	Fence       fence.Fence `json:"fence,omitzero"`
	HadPassword bool        `json:"had_password,omitempty"`
	Turns       Turns       `json:"turns,omitzero"`
	// NodeName is the name that a removed node had.
	NodeName string `json:"node_name,omitempty"`
	// Before and After are the nodes that had the replica, in an event about placement. Reason tells why they differ.
	Before []stmt.Key `json:"before,omitempty"`
	After  []stmt.Key `json:"after,omitempty"`
	Reason string     `json:"reason,omitempty"`
	// Text describes the event for people, in one line.
	Text string `json:"text"`
	// OperatorOnly reports that only the node's operator may see the event.
	OperatorOnly bool `json:"operator,omitempty"`
}

// Turns tells how often the owner has changed three protections of an instance.
type Turns struct {
	Fence    uint32 `json:"fence"`
	Hosts    uint32 `json:"hosts"`
	Password uint32 `json:"password"`
}

// Limits limits the stored events. The limit that is reached first applies.
type Limits struct {
	Events int
	Bytes  int
}

// DefaultLimits is enough for weeks of a busy node.
var DefaultLimits = Limits{Events: 10_000, Bytes: 8 << 20}
