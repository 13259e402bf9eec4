// Package exchange moves blocks between the peers of one network. It offers tuned bitswap for the
// general case, and a bulk stream that requests runs of leaves from a peer that is known to have
// them. It runs on the caller's libp2p host, under protocol IDs that contain the network's ID.
//
// Bitswap asks block by block, and so uses much less of a connection than the bulk stream: compare fetch-ratio and
// fetch-bitswap-ratio in docs/reference/benchmarks.md. It stays as the fallback, for several sources at once, and
// for other IPFS tools.
//
// Guarantees:
//   - Frame sizes are limited by what the receiver expects, never by what the sender claims. The
//     numbers of streams, requests and remembered peers are limited too.
//   - If a peer is silent for Config.Stall within a response, the stream fails with ErrStalled.
//   - Bitswap loses no blocks, provided that the caller applies Limits to the host's resource
//     manager. With the default limits bitswap hangs, as a test shows.
//
// The bulk stream does not verify leaves: the caller knows their hashes and sizes, and must check
// them. The package has no access control either; the host decides which peers may connect.
package exchange
