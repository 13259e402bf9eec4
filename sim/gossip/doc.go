// Package gossip models the router of go-libp2p-pubsub (gossipsub v1.2) for all nodes of a swarm at
// once, cheaply enough for ten thousand. It determines the gossip meshes, the messages and their arrival
// times. It uses no clock, goroutine, socket or unseeded randomness, and gets the delay of each
// packet from its [Env].
//
// These parts follow the library:
//
//   - Heartbeats choose the gossip mesh among the connections (D, Dlo, Dhi, Dscore, Dout), with GRAFT,
//     PRUNE and back-off.
//   - A node forwards messages to its gossip mesh, and sends its own to all peers (flood publish).
//   - IHAVE goes to some peers outside the gossip mesh for three heartbeats, and IWANT fetches what is
//     missing.
//   - IDONTWANT suppresses copies of large messages.
//   - Opportunistic grafting improves a gossip mesh whose peers score low.
//
// These do not: there is only one topic; peers never misbehave, so scores are only what the caller
// gives; queues never overflow; validation takes no time; control messages never share a packet
// with data.
//
// The model skips heartbeats that would do nothing, and only counts a copy that arrives after
// another. So simulating a message costs time in proportion to the number of nodes, and a silent
// swarm costs nothing.
package gossip
