// Package disklog keeps copies of a replica's disks equal. The holder's Log serves the guest, and
// streams the writes to each standby, whose Copy follows. Package copyrules decides who holds.
//
// Guarantees, also across a power cut at any moment:
//
//   - A whole copy that follows changes only by whole commits. It stores each commit in a journal
//     with checksums before it acknowledges the commit, and applies the commit afterwards.
//   - The holder's disks contain every flush that the Log has answered. Later writes may be there
//     in part, as on any disk.
//   - Each copy knows a bound for each extent of 4 MiB: no write to the extent has a later position.
//     Two copies compare only the extents whose bounds lie after their last common position, and
//     send only the blocks that differ. They never send holes or pages of zeros.
//   - A copy refuses epochs below its seal.
//   - After a failed sync, nothing in the system's cache is trusted.
//
// Not guaranteed: that the peer tells the truth. A follower bounds the memory and the space that a
// stream can take, but stores whatever content its holder sends. The caller authenticates the peer.
package disklog
