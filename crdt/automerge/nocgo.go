//go:build !cgo

package automerge

import "github.com/formthefog/formation/crdt"

// Name identifies the engine that New returns.
const Name = "model"

// New returns the pure-Go model: this build has no cgo.
func New() crdt.SpecEngine { return crdt.NewModel() }
