// Package automerge is the crdt.SpecEngine of formd: Automerge, through automerge-go and cgo.
// Without cgo, [New] returns the pure-Go model, which gives the same results.
//
// The library aborts the process on crafted changes, so it never sees bytes from the network. The
// engine replays verified op lists instead: fork at the dependencies, put, commit with the given
// time, merge. The library's hashes and formats stay inside this package, so nodes may use
// different versions of it.
//
// Guarantees:
//
//   - For the same changes in any causal order, the values equal those of crdt.NewModel.
//   - A failed replay leaves the document unchanged.
//   - At most a few hundred documents are open; the others are kept in the library's saved form.
//
// The engine does not promise safety for concurrent use. Native memory is freed late, by
// finalizers.
package automerge
