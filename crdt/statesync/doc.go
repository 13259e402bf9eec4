// Package statesync connects a crdt.State to the disk, the clock and the network.
//
// Statements that Submit, SetNode or SetClaims has acknowledged survive a crash. A damaged log is cut at its first bad
// frame. While the disk fails, a Replica acknowledges nothing but keeps merging.
//
// replica.go opens a Replica and run.go runs its loops. Statements enter through submit.go (from
// clients and peers) and publish.go (this node's own). They are stored by log.go and log_writer.go,
// and spread by gossip.go.
package statesync
