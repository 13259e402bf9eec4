// Package explain tells people what placement does, and why. It is pure, like plan and world. No plan depends on it, so
// its texts reach no signed statement and may be reworded; programs decide by the codes beside them.
//
//	status.go, status_causes.go  the status of an instance, and its reason
//	explain.go                   why each replica is where it is, and what happens next
//	moves.go                     how far a move is, and why a replica has left its node
//	diagnose.go                  the health of voters, and counts of replicas
//	forecast*.go                 what the other nodes would do if one died
//
// It has no rules of placement of its own. It asks package world for facts, and package plan for a node's Outlook or for
// a Rehearsal of another node. It modifies no argument.
//
// Not guaranteed: that a prediction comes true. Each assumes that all nodes see the same World, and that nothing else changes.
package explain
