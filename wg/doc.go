// Package wg syncs a WireGuard device with a list of peers, and computes the addresses of a mesh.
//
// Guarantees:
//   - [Mesh.Set] receives the complete list, and the device receives only the differences. An
//     unchanged peer is not touched, so its session survives.
//   - Each address is assigned to one peer before the device is programmed. WireGuard itself would
//     silently move it to the last peer that lists it. A peer has only single addresses, inside the
//     mesh's prefixes.
//   - When a peer's key changes, the old key stays until the new one completes a handshake or a
//     timeout expires. A peer with a fixed endpoint changes at once.
//   - When a peer's fixed endpoint changes, a new session with it starts at once.
//   - An IPv6 address is derived from an identity ([Space.Address6]), so it needs no coordination
//     and no other identity can claim it. IPv4 addresses are scarce and must be claimed
//     ([Space.Resolve]).
//
// Not guaranteed: that a peer is reachable, authentic or authorized. The caller checks the keys.
package wg
