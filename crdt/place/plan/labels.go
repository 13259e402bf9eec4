package plan

import (
	"encoding/hex"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Nodes that can run packs of container images set ImagesLabel to ImagesRun. Such an instance
// requires the label, so no older node claims a pack that it cannot read.
const (
	ImagesLabel = "formd.images"
	ImagesRun   = "run"
)

// Nodes whose guests merge local files into volumes set MountsLabel to MountsMerged. A compose
// service that needs this requires the label, because an older node would leave the files out.
const (
	MountsLabel  = "formd.mounts"
	MountsMerged = "merged"
)

// Nodes that can run several compose services in one VM set ServicesLabel to ServicesRun. Such an
// instance requires the label, and so do the services that call one in it by name.
const (
	ServicesLabel = "formd.services"
	ServicesRun   = "run"
)

// Nodes that can run the tasks of form run set TasksLabel to TasksRun. A task's spec requires the
// label, because an older node would start the pack's entrypoint instead.
const (
	TasksLabel = crdt.TasksLabel
	TasksRun   = "run"
)

// Nodes that make scheduled backups set BackupsLabel to BackupsMade. An instance with a schedule requires
// the label: an older node would make no backups, and would give their credentials to the guest.
const (
	BackupsLabel = "formd.backups"
	BackupsMade  = "made"
)

// Nodes that can run confidential guests set ConfidentialLabel to ConfidentialRun, and TEELabel to the kind
// of their processor. A confidential instance requires the first label. Unless its grant accepts simulated
// evidence, it also requires TEESNP. The labels only guide placement: guests check the evidence.
const (
	ConfidentialLabel = "formd.confidential"
	ConfidentialRun   = "run"
	TEELabel          = "formd.tee"
	TEESNP            = "sev-snp"
	TEESimulated      = "simulated"
)

// A node that only votes sets WitnessLabel to WitnessVotes. It offers no capacity.
const (
	WitnessLabel = "formd.witness"
	WitnessVotes = "votes"
)

// IsWitness reports whether a node with these labels only votes.
func IsWitness(labels map[string]string) bool { return labels[WitnessLabel] == WitnessVotes }

// countHosts returns the number of nodes that are no witnesses.
func (w World) countHosts() int {
	return lists.Count(w.Nodes, func(n crdt.Node) bool { return !IsWitness(n.Labels) })
}

// AcceptLabel is the node label that lists the owners whose instances the node runs, so that other
// nodes do not wait for it in vain. The value is "any", or "keys:" and the first 16 hex digits of
// each owner's key. A node without the label accepts all owners.
const AcceptLabel = "formd.accept"

// MaxAcceptKeys bounds the keys in an AcceptLabel.
const MaxAcceptKeys = 32

// AcceptLabelOf returns the value of AcceptLabel for a list of owners, or "any" if anybody is true.
// It lists at most MaxAcceptKeys owners.
func AcceptLabelOf(anybody bool, owners []stmt.Key) string {
	if anybody {
		return "any"
	}
	words := lists.Map(owners[:min(len(owners), MaxAcceptKeys)], func(k stmt.Key) string { return hex.EncodeToString(k[:8]) })
	slices.Sort(words)
	return "keys:" + strings.Join(words, ",")
}

// acceptInvited starts the AcceptLabel of a node that accepts all owners except the public members, and
// of those the ones that follow. Older nodes read it as "any".
const acceptInvited = "invited+"

// AcceptInvitedLabelOf returns the value of AcceptLabel for all owners without a budget, and for more.
func AcceptInvitedLabelOf(more []stmt.Key) string { return acceptInvited + AcceptLabelOf(false, more) }

// IsInvitedLabel reports whether AcceptInvitedLabelOf made the label.
func IsInvitedLabel(label string) bool { return strings.HasPrefix(label, acceptInvited) }

// acceptsOwnerOf is LabelAccepts for the owner of s, who may be a public member.
func acceptsOwnerOf(label string, s *appspec.Spec) bool {
	if s.OwnerIsPublic {
		label = strings.TrimPrefix(label, acceptInvited)
	}
	return LabelAccepts(label, s.Owner)
}

// LabelAccepts reports whether a node with this AcceptLabel runs instances of owner. The zero key
// stands for an owner who is on no list.
func LabelAccepts(label string, owner stmt.Key) bool {
	list, ok := strings.CutPrefix(label, "keys:")
	return !ok || slices.Contains(strings.Split(list, ","), hex.EncodeToString(owner[:8]))
}
