package status

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// Remedies returns what the owner can do about the status of an instance, by its codes. It asks no node.
func Remedies(c *client.Client, i api.Instance) []advice.Text {
	out := slices.Concat(TakeoverRemedies(i), secretRemedies(i), packs.FetchHints(i), keyholder.OlderDiskRemedies(i))
	if i.HasCode(codes.Refused) {
		out = append(out, hosting.RefusalRemedies(i)...)
	}
	switch i.Code {
	case codes.NoNode, codes.NoMemory:
		if appinfo.HasDeadHost(i) {
			out = append(out, startNodesRemedy)
		}
		out = append(out, RoomRemedy(i))
		if ready, _ := appinfo.Readiness(i); ready > 0 {
			out = append(out, advice.Textf("to ask only for the replicas that run: {form scale %s %d}", i.Name, ready))
		}
	case codes.KeepsSize:
		return append(out, advice.Textf("to end this notice, ship it with DISK and VOLUME at their present sizes; to list those: {form disk ls %s}", i.Name))
	case codes.NoIngress:
		return append(out, IngressRemedy)
	case codes.OverQuota:
		out = append(out, edit.QuotaRemedy)
	case codes.NodeSilent, codes.NoMajority:
		if len(i.StrandedOn) == 0 { // a removed node cannot return, and the status names the next step
			out = append(out, startNodesRemedy)
		}
	case codes.Undone:
		if appinfo.IsUndoneForConflict(i) {
			return append(append(out, conflictRemedies(i)...), KeepPreviousRemedy(i))
		}
		out = append(append(out, c.LogHint(i)), UndoRemedies(i)...)
	case codes.NeedsTakeover:
		out = append(out, startNodesRemedy)
	case codes.Held, codes.AwaitsSecrets, codes.AwaitsKey:
	default:
		if appinfo.HasLog(i) {
			out = append(out, c.LogHint(i))
		}
	}
	if needsRestore(i) {
		out = append(out, restoreRemedy(i))
	}
	return append(out, explainRemedy(i))
}

func explainRemedy(i api.Instance) advice.Text {
	return advice.Textf("to see why: {form explain %s}", i.Name)
}

// needsRestore reports whether a replica waits for a dead node, and no standby can take it over.
func needsRestore(i api.Instance) bool {
	return i.Code == codes.NodeSilent && !slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return !p.Successor.IsZero() })
}

func restoreRemedy(i api.Instance) advice.Text {
	if i.Spec.Backups != (api.BackupSchedule{}) {
		return advice.Textf("if its node will not return, restore its newest backup: {form restore --instance %s}", i.Name)
	}
	return advice.Textf("if its node will not return, restore a backup: {form restore FILE --name %s}", i.Name)
}

// QueueRemedies are for a replica of a dead node that another node will take over by itself.
func QueueRemedies(i api.Instance) []advice.Text {
	out := []advice.Text{advice.Textf("wait: each node takes over up to %d replicas a minute", plan.TakeoverBudget)}
	if !i.HasCopies() && slices.ContainsFunc(appinfo.DisplacedReplicas(i), appinfo.MayHaveData) {
		out = append(out, advice.Plain("it has no copies, so it will get an empty disk; to keep its files, start its node again"))
	}
	return append(out, explainRemedy(i))
}

// EmptyStartRemedies are for a replica that has left its files on a dead node.
func EmptyStartRemedies(i api.Instance) []advice.Text {
	out := []advice.Text{
		advice.Textf("start that node: it takes the replica back, or sets the old disk aside for seven days; to list the disks: {form disk ls %s}", i.Name),
		restoreRemedy(i),
	}
	if !i.HasCopies() {
		out = append(out, CopiesRemedy(i))
	}
	return out
}

// IngressRemedy is for a site that has no ingress that answers.
var IngressRemedy = advice.Textf("start an ingress, or make another node one, and point the site's name to it: {form node add USER@HOST --ingress}, or formd run --ingress")

var startNodesRemedy = advice.Textf("start the nodes that do not answer; to list them: {form node ls}")

// RoomRemedy lets a further node run an instance. A node that merely joins is not among its named hosts.
func RoomRemedy(i api.Instance) advice.Text {
	if len(i.Spec.Operators) > 0 {
		return advice.Textf("only its named hosts may run it; to name others: {form update %s --on NODE}", i.Name)
	}
	return advice.Textf("to add a node: {form member invite --role node}")
}

// TakeoverRemedies returns an order for each replica that only its owner's takeover can start.
func TakeoverRemedies(i api.Instance) (out []advice.Text) {
	for _, p := range i.Protection {
		if p.NeedsOwner && !p.Successor.IsZero() {
			out = append(out, TakeoverRemedy(i, p.Slot, p.NeedsAcceptLoss))
		}
	}
	return out
}

// TakeoverRemedy is the order to take one replica over.
func TakeoverRemedy(i api.Instance, slot int, acceptLoss bool) advice.Text {
	if acceptLoss {
		return advice.Textf("if the missing nodes will not return, and confirmed writes may be lost: {form takeover %s/%d --accept-loss}", i.Name, slot)
	}
	return advice.Textf("if the missing nodes will not return: {form takeover %s/%d}", i.Name, slot)
}

func secretRemedies(i api.Instance) (out []advice.Text) {
	for _, name := range i.Spec.HeldFor {
		up := advice.Textf("to set its variables again, in the folder of its compose file: {form up -d}")
		if storerun.IsVariablesSecret(name) {
			if !slices.ContainsFunc(out, up.Equal) {
				out = append(out, up)
			}
		} else if appspec.SecretName(name) {
			out = append(out, advice.Textf("to set the secret %s: {form secret set %s %[1]s}", name, i.Name))
		} else {
			out = append(out, advice.Textf("set its secrets; to list those that it has: {form secret ls %s}", i.Name))
		}
	}
	if i.HasCode(codes.AwaitsSecrets) {
		out = append(out, advice.Textf("if no other node has its secrets: {form secret sync %s}", i.Name))
	}
	if i.HasCode(codes.AwaitsKey) {
		out = append(out, keyholder.KeyRemedy(i))
	}
	return out
}

// KeepPreviousRemedy gives up an undone release.
func KeepPreviousRemedy(i api.Instance) advice.Text {
	return advice.Textf("to keep the previous release for good: {form disk rollback %s}", i.Name)
}

// CopiesRemedy turns an instance's copies on.
func CopiesRemedy(i api.Instance) advice.Text {
	return advice.Textf("to keep copies on other nodes: {form update %s --replicate sync}", i.Name)
}

// SeparateRemedy takes a service that was stored without networks off the default network. It keeps its other networks.
func SeparateRemedy(i api.Instance) advice.Text {
	own := reach.ProjectNetwork(i.Spec.Env[appinfo.ProjectVariable])
	others := lists.Filter(reach.NetworksOf(&appspec.Spec{
		Networks: i.Spec.Networks,
	}), func(name string) bool { return name != reach.DefaultNetwork && name != own })
	return advice.Textf("to let only its project reach it: {form update %s --network %s}", i.Name, strings.Join(append([]string{"project"}, others...), ","))
}
