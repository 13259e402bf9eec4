package plan

import "strings"

// FeaturesLabel is the node label that lists a node's features, separated by commas. It is a label,
// because older nodes show their clients the labels of other nodes, but no unknown fields.
// The list is complete: a later version raises Protocol instead.
const FeaturesLabel = "formd.features"

// The features that a node may have. docs/reference/codes.md describes them.
const (
	FeatureDisks        = "disks"       // it lists its disks, and sets replaced ones aside
	FeatureCheckpoints  = "checkpoints" // also backups, and the volumes of deleted instances
	FeatureHistory      = "history"
	FeatureLogTimes     = "log-times"     // its logs have times, and outlive releases
	FeatureStatusEvents = "status-events" // GET /v1/events/status
	FeatureCodes        = "codes"
	FeatureRestores     = "restores"    // it carries out the restores in a spec
	FeatureDiskCopies   = "disk-copies" // checkpoints, backups and restores can include a replica's disk
	FeatureErase        = "erase"       // it erases the volumes of deleted instances on request
	FeatureHostKeys     = "host-keys"   // it passes a slot's SSH host key to the slot's next node
)

// FeatureUsage means that a node measures what replicas use, and signs receipts.
const FeatureUsage = "usage"

// FeatureBackups means that a node makes scheduled backups.
const FeatureBackups = "backups"

// FeatureProjectBackups means that a node's backups have the whole spec and the schedule, and that it also backs up a
// project's services without data.
const FeatureProjectBackups = "project-backups"

// FeatureUploads means that a node's guests keep the uploads of a writable mount under a pack that lacks them.
const FeatureUploads = "uploads"

// FeatureBudgets means that a node enforces the budgets of a public network.
const FeatureBudgets = "budgets"

// FeaturePublish means that a node stores publications, and keeps and serves published packs.
const FeaturePublish = "publish"

// FeatureGuestSettings means that a node's guests apply the stop timeout, hosts, sysctls, host name
// and private files of a pack.
const FeatureGuestSettings = "guest-settings"

// FeaturePassThrough means that a node, if it is an ingress, passes the TLS of confidential sites through.
const FeaturePassThrough = "pass-through"

// FeatureBuilds means that a node gives a task the volumes that its spec asks for, as a build needs.
const FeatureBuilds = "builds"

// FeatureDomains means that a node opens the ports of own domains, and as an ingress serves those domains.
const FeatureDomains = "domains"

// FeatureOverview means that a node tells a waiting client when nodes change, predicts what the death of a node
// would cause, and records where replicas ran.
const FeatureOverview = "overview"

// FeatureRecords means that a node stores the records of releases and deletions.
const FeatureRecords = "records"

// FeatureCutoffs means that a node reads the cutoffs that replace an owner's old deletions.
const FeatureCutoffs = "cutoffs"

// FeatureOrders means that a node binds checkpoints to restores, and claims a slot whose lost data a restore replaces.
const FeatureOrders = "orders"

// FeatureSealed means that a node stores owners' sealed registers, calls their webhooks, and as an ingress uses their
// certificates.
const FeatureSealed = "sealed"

// FeatureSleep means that a node lets idle or paused replicas sleep.
const FeatureSleep = "sleep"

// OwnFeatures is the value of FeaturesLabel for a node of this version.
const OwnFeatures = unlistedFeatures + "," + FeatureUploads + "," + FeatureBuilds + "," + FeatureGuestSettings + "," + FeatureCodes + "," + FeatureStatusEvents + "," + FeatureRestores + "," + FeatureLogTimes +
	"," + FeatureDiskCopies + "," + FeatureErase + "," + FeatureBackups + "," + FeatureProjectBackups + "," + FeatureHostKeys + "," + FeatureUsage + "," + FeatureBudgets + "," + FeaturePublish + "," + FeatureCutoffs +
	"," + FeatureJobs + "," + FeaturePassThrough + "," + FeatureDomains + "," + FeatureOverview + "," + FeatureRecords + "," + FeatureOrders +
	"," + FeatureSealed + "," + FeatureSleep

// unlistedFeatures are those of version acb620b3, which lists none. It sets VolumesLabel, unlike
// version ca4f58d, which has none of them.
const unlistedFeatures = FeatureDisks + "," + FeatureCheckpoints + "," + FeatureHistory

// FeaturesOf returns the features of a node with these labels, of any version. It never returns nil.
func FeaturesOf(labels map[string]string) []string {
	list := labels[FeaturesLabel]
	if list == "" && labels[VolumesLabel] == VolumesKept {
		list = unlistedFeatures
	}
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}
