// Package guestnet connects one guest to the world: a user-mode network with DHCP, DNS and outgoing
// connections, the relay for its mesh datagrams, and its card on an operator's bridge. It knows
// nothing of QEMU except the framing of a NIC's socket.
//
// Guarantees:
//   - A guest reaches the public internet and the networks that the operator allows, and nothing
//     else. It never reaches the host's loopback.
//   - Every frame is untrusted. The sockets, goroutines and queries that a guest can cause on the
//     host are bounded, and all end with Network.Close.
//
// It limits a guest's speed only if it is given Limits.
package guestnet
