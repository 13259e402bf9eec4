package plan

import "strings"

// FeaturesLabel is the node label that lists a node's features, separated by commas.
const FeaturesLabel = "formd.features"

// OwnFeatures is the value of FeaturesLabel. It never changes: version bac285a6 asks a node only for what this list
// names, and later abilities raise Protocol.
const OwnFeatures = "disks,checkpoints,history,uploads,builds,guest-settings,codes,status-events,restores,log-times,disk-copies," +
	"erase,backups,project-backups,host-keys,usage,budgets,publish,cutoffs,jobs,pass-through,domains,overview,records,orders,sealed,sleep"

// FeaturesOf returns the features of a node with these labels. It never returns nil.
func FeaturesOf(labels map[string]string) []string {
	return strings.FieldsFunc(labels[FeaturesLabel], func(r rune) bool { return r == ',' })
}
