// Package state is the pure core of package crdt: it merges statements into Views, and signs new
// ones. Time and randomness are arguments; it starts no goroutine and opens no file.
//
// Start at state.go and view.go. Each kind of statement has its type, codec and merge rule in its
// own files: nodes.go, claim.go, base.go, secrets.go, members.go, owner*.go, and spec*.go with
// document.go. author.go signs for an owner, and publisher.go for a node.
package state
