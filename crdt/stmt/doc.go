// Package stmt defines statements, the signed units of a network's shared state. It is small and
// pure Go, because the guest agent, the mesh and the command line use it too.
//
// A statement is two byte strings: a payload, which is one canonical DAG-CBOR map, and an Ed25519
// signature over a domain tag, the kind and the payload. docs/reference/wire.md specifies every byte.
//
// Guarantees:
//
//   - [Sign] is the only signer and [Verify] the only verifier. Verify checks size, shape, network
//     and signature, in that order. It never panics, and [MaxStatement] limits its cost.
//   - Each content has one encoding, and so one [ID]. Integers are in their shortest form, lengths
//     are definite, and map keys are unique texts sorted by length first. There are no tags or
//     floats.
//   - A statement cannot be replayed in another network or read as another kind.
//   - Unknown fields are preserved, because nodes store and relay the raw bytes.
//
// The package does not check the author's authority (package crdt does) or that Time is true.
// Statements are not secret: every member can read them.
package stmt
