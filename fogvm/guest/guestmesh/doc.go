// Package guestmesh makes the guest a peer on the mesh. The guest generates its own WireGuard key. It
// derives its peers from signed statements, which its host delivers but cannot forge. The host
// forwards datagrams that it cannot read.
//
// Guarantees:
//   - Only signatures of the owner and the nodes make a peer, by the rules of package reach. The
//     host cannot add a peer, change a key or address, or undo a removal.
//   - The guest stores its first identity (network, owner, instance, node) on its disk, and keeps
//     it for the life of that disk. It also stores the owner's and the network's statements across
//     reboots.
//   - The memory and work that the host can cause in the guest are bounded.
//
// Not guaranteed: the host can withhold statements. It can also read and change the guest's memory
// and disk, and so impersonate the replica that it runs. Peer locations are unverified hints, which
// the WireGuard handshake tests.
package guestmesh
