// Package plan decides which replicas one node runs, which packs it fetches and which claims it
// publishes. Plan is a pure function of what the node knows: it uses no clock, randomness,
// goroutine, disk or network. A slot is the number of a replica. A node signs a claim to run a slot,
// and the holder is the node whose claim counts.
//
// Guarantees, for nodes with equal views:
//
//   - They rank every slot alike, and a node claims a slot only in its turn.
//   - They agree on which of several claims on a slot is the holder's, and the holder never loses
//     its slot to a lower claim.
//   - No node runs two slots of one instance.
//   - No node claims a slot whose data has copies, until it has won a takeover.
//   - Nothing flaps. Equal inputs give equal outputs, even if time passes, until Output.Wake. A
//     running replica keeps its slot until the ranking has preferred another node for
//     Input.Hysteresis. Each move brings the instance closer to its ranking, so moves end.
//
// Not guaranteed: that a slot is claimed only once while views differ. Both sides of a partition
// may run it; the surplus replica stops when they meet.
//
// # Why a replica starts, moves or stops
//
//	takeover.go         the slot is vacant, or its node died or failed to run it
//	takeover_budget.go  limits the takeovers of one node
//	takeback.go         a node returns with the only copy of the data
//	first_data.go       a replica gets its first data while it moves
//	move.go             the ranking prefers another node
//	world/slots.go      the node may not run the replica any more; which claim is the holder's
//	drain.go            the node is draining
//	own_claim.go        the replica is scaled down, forbidden or surplus
//	orphan.go           the instance no longer exists
//	partition.go        the node is on the smaller side of a partition
//	lease.go            PARTITION fence: the replica needs a lease to run; see also crdt/lease/leasing
//	hosts.go            the owner names other hosts, a vouch ends, or the operator refuses the replica
//	terms.go            the operator's limits leave no room
//	quota.go            the owner is over its quota, or a release would be
//	quota_disk.go       kept disks and standbys use that quota up
//	capacity.go         the node has no room
//	world/volumes.go    why a replica with volumes stays where it is
//	copies*.go          the replica has copies: standbys, takeovers with the data, and moves
//	world/sick_disk.go  the node cannot write to its disk
//	ordered_move.go     the owner moves a replica without copies
//	vm.go               the owner changed or stopped the instance
//
// Package world has the facts on which all nodes agree, often in a file of the same name. This package adds what only
// one node knows: its VMs, packs, leases and timers. The texts of its decisions are in decision.go and wire_texts.go.
// Package explain has all other texts, and sees the planner only through outlook.go and rehearsal.go.
package plan
