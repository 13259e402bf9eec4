// Package carrier transports WireGuard datagrams between hosts. It sends them directly through one
// UDP socket that it shares with QUIC, so that one hole in a NAT serves both. Without a direct path
// it uses streams that the caller opens, which may be relayed.
//
// A host is identified by its peer ID and has a virtual address that exists on no network
// ([Address]). Datagrams sent to that address reach the host by the best path, and datagrams from
// the host appear to come from it. WireGuard therefore sees an endpoint that never changes. There
// is one exception: a datagram from an address that the host has announced but not yet verified
// keeps its real source. Once the address is verified, datagrams sent to it go to the host by any
// path.
//
// Guarantees:
//   - A direct path is used alone only if the host has answered a probe on it within the last
//     [Trust]. The answer carries a MAC under a key that was sent over an authenticated stream.
//   - A new path is in use before the old one is dropped. Switching to a better path loses no
//     datagram, and a failing path loses at most those of one [Trust] period.
//   - Memory and traffic are limited for each host and in total. A full queue drops datagrams.
//   - A host without traffic costs nothing.
//
// Not guaranteed: that a datagram arrives, arrives only once, or is authentic; WireGuard handles
// that. An observer of a host's packets can tell which hosts communicate.
package carrier
