package nodelabel

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/place"
)

// One number tells what a node and its guests can do. Raise Protocol whenever an older node would get a new release
// wrong, instead of adding a feature. docs/reference/wire.md lists the numbers.
const (
	// Protocol is the number of this version. Each release that it signs needs that number.
	Protocol = 2
	// ProtocolPrivate is the first number whose nodes and guests keep apps private, and obey their networks.
	ProtocolPrivate = 2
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

// Features is the node label that lists a node's features, separated by commas.
const Features = "formd.features"

// OwnFeatures is the value of Features. It never changes: version bac285a6 asks a node only for what this list
// names, and later abilities raise Protocol.
const OwnFeatures = "disks,checkpoints,history,uploads,builds,guest-settings,codes,status-events,restores,log-times,disk-copies," +
	"erase,backups,project-backups,host-keys,usage,budgets,publish,cutoffs,jobs,pass-through,domains,overview,records,orders,sealed,sleep"

// FeaturesOf returns the features of a node with these labels. It never returns nil.
func FeaturesOf(labels map[string]string) []string {
	return strings.FieldsFunc(labels[Features], func(r rune) bool { return r == ',' })
}
