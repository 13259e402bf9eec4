// Package world answers questions about the swarm from its statements and from one node's probes: who holds a slot, who
// may run an instance, who is next in turn, and what is left of a node's room or an owner's quota. Package plan decides
// with these answers, and package explain puts them into words. It is pure: it uses no clock, randomness, goroutine,
// disk or network.
//
// Guarantees:
//
//   - Equal Worlds give equal answers, on any node and in form. No answer depends on a node's VMs, packs or timers. Only
//     a Survey takes a node's own reservations into account, through OwnKnowledge.
//   - No method modifies the specs, claims or node records of a World.
//   - The caches in index.go, digest.go and ranks.go change no answer.
//
// Not guaranteed: that two nodes have equal Worlds. Their views and their lists of dead nodes may differ.
//
// # Where a question is answered
//
//	specs.go, claims.go     what one spec or one claim means
//	slots.go                which claim is the holder's, and whether its node may keep the replica
//	survey.go               which slots are vacant, whose turn it is, and which replica should move
//	ranks.go, hosts.go      the order of the nodes, and those that the owner names or vouches for
//	capacity.go, terms.go   a node's room, and its operator's limits
//	quota.go, quota_disk.go an owner's quota
//	volumes.go, restore.go  why a replica stays with its data, and when a restore replaces that data
//	copies*.go              who has a slot's copies, who can take it over, and what that would lose
//	partition.go            whether a node sees a majority of the voters
//	sick_disk.go            which nodes cannot write
//	spare.go, key_keepers.go, jobs.go, interest.go
//	                        which nodes keep packs, keep keys, witness jobs and probe others
package world
