// Package forward lets several WireGuard stations share one UDP port: a node's own device and its
// guests. It routes their datagrams without being able to decrypt them.
//
// A handshake initiation identifies its receiver by a MAC under the receiver's public key. Every
// later message carries an index that the receiver chose and sent in an outgoing handshake message.
//
// Guarantees:
//   - A station's outgoing datagrams can only route traffic to that station, never away from
//     another.
//   - Memory is limited for each station.
//   - A flood of initiations for unknown keys costs a limited number of hashes per second, and does
//     not delay remotes that have made a handshake before.
//
// Not guaranteed: correct routing if two stations choose the same index for the same remote at the
// same time (a chance of 2⁻³² for each pair of sessions). The later session then receives nothing
// until its next handshake, which uses another index.
package forward
