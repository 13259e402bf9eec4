package plan

// Nodes that make scheduled backups set BackupsLabel to BackupsMade. An instance with a schedule requires
// the label: an older node would make no backups, and would give their credentials to the guest.
const (
	BackupsLabel = "formd.backups"
	BackupsMade  = "made"
)

// FeatureBackups means that a node makes scheduled backups.
const FeatureBackups = "backups"

// FeatureProjectBackups means that a node's backups have the whole spec and the schedule, and that it also backs up a
// project's services without data.
const FeatureProjectBackups = "project-backups"
