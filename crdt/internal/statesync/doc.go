// Package statesync connects a state.State to the disk, the clock and the network. Package crdt
// exports it and lists its guarantees.
//
// replica.go opens a Replica and run.go runs its loops. Statements enter through submit.go (from
// clients and peers) and publish.go (this node's own). They are stored by log.go and log_writer.go,
// and spread by gossip.go.
package statesync
