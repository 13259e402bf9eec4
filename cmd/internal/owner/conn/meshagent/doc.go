// Package meshagent puts an owner's device on the mesh, with user-space WireGuard that needs no
// privileges. Two processes with the same WireGuard key would disconnect each other, so one
// process, the mesh agent, serves all of a user's form commands. A command starts the mesh agent and requests
// connections over a unix socket. The mesh agent exits when it has been idle for a while.
//
// Guarantees: only the signed statements of the owner and the nodes can add a peer. The mesh agent
// verifies them itself, and trusts nothing else in a node's answer. It has the device's key and
// never the owner's. Only its user can access its socket.
//
// Not guaranteed: that a node reports everything; it can hide a replica, or the removal of one. In
// an open network any key can be a node, and can claim a replica whose spec names no operators.
package meshagent
