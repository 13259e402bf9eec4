// Package des is the discrete-event tier of the simulator. It runs many nodes in virtual time, as
// one sequence of events. The nodes run production's own code (crdt.State, crdt.Registers,
// live.Detector, plan.Plan, plan.Tenant, lease.Voter, package copyrules) on a simulated network, with
// simulated disks and VMs.
//
// The package uses no clock, goroutine, socket or unseeded randomness.
//
// Guarantees:
//
//   - A seed and a sequence of calls give the same events, and so the same hash, on every computer.
//     Each node and each link has its own random stream, so adding a node does not change what the
//     others draw.
//   - Statements are signed and verified as in production, once each, and every node merges them
//     for itself. A damaged message is verified again.
//   - Nodes with equal states share one copy until their states differ. No node's beliefs are ever
//     taken from another node.
//   - Daemons and owners' tools come in two versions. The newer one publishes fields that the older
//     one does not know.
//   - After every event, the package checks that no leased instance runs twice. It asks the VMs,
//     not the shared state.
//   - In every event that confirms a guest's write or makes a node a holder, the package checks that
//     no confirmed write is lost.
//
// Nodes may lie (see Sim.Corrupt), but they cannot sign for another key.
//
// These parts are models, and so prove nothing about the real ones:
//
//   - Network: delay, loss, duplication, damage and cuts. On a stream, a loss only delays that
//     message by QUIC's timeout, and blocks nothing behind it.
//   - Gossip (package gossip): gossip meshes, GRAFT, PRUNE, IHAVE and IWANT, on one topic.
//   - Connections: diallers are random. An idle connection ends after 30 seconds, and a node with
//     few peers dials others. Streams other than gossip need no connection.
//   - Disks: a crash loses what is not synced. A voter syncs its vote before it answers.
//   - Clocks: each runs at its own steady rate, and restarts at a boot.
//   - Packs: a node with a complete pack shares its bandwidth among the nodes that fetch it.
//   - Copies: a simpler service than production's carries the decisions of package copyrules. A copy
//     arrives in one message, every write is synced at once, and the owner never overrides.
//   - VMs: they take a random time to boot and to stop. A shim pauses a leased VM up to two seconds
//     late, and before the guest resumes after its host has slept.
//
// A [Mutant] breaks one mechanism on purpose, to show that the invariants notice.
//
// # Files
//
//	sim.go, event_*.go  the event loop, its queue and its hash
//	boot.go, owner.go   the initial swarm, and what owners do
//	net*.go             the network and its connections
//	node*.go            one host and its daemon
//	copies*.go          the service that keeps copies of replicas' disks
//	state_pool.go       states that several nodes share
//	fault*.go           what a scenario can do to the swarm
//	check*.go           the invariants, and the mutants that break them
//	watch*.go           reports to a Watcher
package des
