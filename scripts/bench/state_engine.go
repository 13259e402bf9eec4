package main

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/automerge"
)

// newSpecEngine returns the engine that formd uses.
func newSpecEngine() crdt.SpecEngine { return automerge.New() }
