// Package p2p connects one node to the other members of its network.
//
// A Node is a libp2p host (Ed25519, QUIC and TCP) with a private Kademlia DHT, gossip, streams,
// block exchange, LAN discovery and an address book of past peers. It moves bytes and knows no
// domain types. The caller's Admission decides which peers may join.
//
// # Guarantees
//
//   - Every connection, in either direction and on any transport, must pass admission on
//     /formd/hello/1/<network> before streams, the DHT, gossip, relaying or block exchange use it.
//     Only libp2p's identify and ping run earlier. A connection that is not admitted within ten
//     seconds is closed.
//   - A refused peer receives the reason as a *RefusedError, and its connection is closed.
//   - Networks never mix: the network's name is part of every protocol ID, the DHT prefix, every
//     topic and the mDNS service name.
//   - The node dials only addresses that were configured, remembered, announced on the LAN for this
//     network, or received from an admitted member. It uses no public libp2p bootstrap nodes or
//     relays.
//   - A gossip message is forwarded only after the topic's validator has accepted it.
//   - The node keeps redialling known peers, with jittered exponential back-off, so a partition
//     heals without intervention.
//
// # Non-guarantees
//
//   - Gossip is best effort. Messages are lost under load and during partitions, and may arrive
//     twice, some time apart. Shared state needs its own repair; crdt uses anti-entropy over
//     streams.
//   - Admission is checked once per connection. To disconnect a revoked member, call Drop.
//   - An admitted peer can still misbehave. Limits cap its cost, but do not make it harmless.
//   - Anyone who can connect can read the network's name.
package p2p
