// Package store keeps Formpacks: the files and settings that a VM boots from, named by their hash.
//
// A pack is an IPLD DAG, and the CID of its root node names it everywhere. The root node is
// deterministic DAG-CBOR. It contains the run configuration and links to a base (another root node)
// and to layers. Each layer, and each file of the base, is an image: a file that is split into
// chunks as IPFS tools do it (boxo's buzhash, balanced UnixFS, raw leaves, CIDv1, sha2-256). The
// chunks are the leaves of the DAG. Package store/internal/download fetches them from peers.
//
// Guarantees:
//   - Received bytes are verified before they are kept, served or counted as present. A pack's
//     signature, sizes, link counts, depths and hash kinds are checked before its images are
//     requested.
//   - The image file is the only copy of an image's chunks. It gets its final name only when it is
//     complete and durable and its SHA-256 matches.
//   - A fetch that is killed at any moment resumes where it stopped. Partial images are served to
//     peers, but Path never returns one.
//   - Chunks that exist in any image of the store are copied, not fetched. Packs that share a base
//     or a layer store it once.
//   - A damaged or missing index costs no pack. Open rebuilds it from the images, and from a second
//     copy of the roots, pins and names.
//   - All methods are safe for concurrent use. Concurrent fetches of one CID share one download.
//
// Limits:
//   - Only one process can open a store; Open fails with ErrLocked for others. Processes that set
//     Config.Shared take turns instead: one transaction at a time, and one writer for each image.
//   - Nothing is deleted until GC is called. Pins and the caller of GC decide what is kept.
//   - Blocks and Verify detect disk damage in a complete image, and Open does if the file's size or
//     time has changed. QEMU's reads do not.
//   - A signature proves who made a pack, not that the pack may run here. The signed shared state
//     decides that.
package store
