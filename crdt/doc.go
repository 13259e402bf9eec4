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
//   - Statements that Submit, SetNode or SetClaims has acknowledged survive a crash. A damaged log
//     is cut at its first bad frame. While the disk fails, a Replica acknowledges nothing but keeps
//     merging.
//   - The state of each author is limited: see the Max constants.
//
// The package does not guarantee that nodes agree at one moment, that statements of different
// authors are ordered, or that gossip arrives (anti-entropy repairs it). In an open network keys are
// free, so memory is not limited and quotas are not fair.
//
// # Where the code is
//
// This package only names the public parts of three internal packages, which document them:
//
//   - crdt/internal/state is pure: the records and their codecs, [State], [View], [Author] and the
//     anti-entropy protocol. [Claim] is in claim.go, and [Spec] in spec.go.
//   - crdt/internal/noderecord defines [Node], the record that a node publishes about itself.
//   - crdt/internal/statesync is [Replica], which adds the log on disk, gossip and sessions.
//
// The other packages below crdt are stmt (signed statements), place (ranking and placement), live
// (failure detection), lease (fenced instances), policy and names (the mesh), seal (encryption) and
// automerge (formd's [SpecEngine]). docs/reference/wire.md specifies the formats.
package crdt
