// Package crdt is a network's shared state: the instances that owners want, the records and claims
// of nodes, and the members. It merges signed statements (package stmt) into an immutable [View],
// which the reconciler, placement and the API read. Statements may arrive in any order, any number
// of times, and from anybody.
//
// # Guarantees
//
//   - Two States that store the same statements have equal Views. Only View.Deleted may differ: a
//     Replica still reports its latest deletions after a cutoff has replaced them.
//   - A spec counts only if its owner or a delegate signed it, and a node record or claim only if
//     that node did. The owner or node must be a member; in an open network every key is.
//   - A deleted instance stays deleted and a revoked key stays revoked, whatever is replayed.
//   - The state of each author is limited: see the Max constants.
//
// The package does not guarantee that nodes agree at one moment, that statements of different
// authors are ordered, or that gossip arrives (anti-entropy repairs it). In an open network keys are
// free, so memory is not limited and quotas are not fair.
//
// # Where the code is
//
// The package is pure: time and randomness are arguments, and it starts no goroutine and opens no file. Start at
// state.go and view.go. Each kind of statement has its type, codec and merge rule in its own files: nodes.go, claim.go,
// base.go, secrets.go, members.go, owner*.go, and spec*.go with document.go. author.go signs for an owner, and
// publisher.go for a node.
//
// Below it lie appspec (an instance's spec), stmt (signed statements) and internal/noderecord ([Node]). Above it lie
// statesync (the log on disk, gossip and sessions), place (ranking and placement), live (failure detection), lease
// (leased instances), reach and names (the mesh), seal (encryption) and automerge (formd's [SpecEngine]).
// docs/reference/wire.md specifies the formats.
package crdt
