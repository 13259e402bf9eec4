package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt/place"
)

// One number tells what a node and its guests can do. Raise Protocol whenever an older node would get a new release
// wrong, instead of adding a feature. docs/reference/wire.md lists the numbers.
const (
	// Protocol is the number of this version. Each release that it signs needs that number.
	Protocol = 2
	// ProtocolFloor is the lowest number of a node that form talks to.
	ProtocolFloor = 1
)

// ProtocolOf returns the protocol number of a node with these labels and features.
func ProtocolOf(labels map[string]string, features []string) int {
	if n := place.ProtocolIn(labels); n > 0 {
		return n
	}
	if slices.Contains(features, "cutoffs") { // version bac285a6 has no label
		return 1
	}
	return 0
}

// IsBelowFloor reports whether a node with these labels is too old for anything but its upgrade.
func IsBelowFloor(labels map[string]string) bool {
	return ProtocolOf(labels, FeaturesOf(labels)) < ProtocolFloor
}
