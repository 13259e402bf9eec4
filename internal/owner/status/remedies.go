package status

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/hosting"
	"github.com/formthefog/formation/internal/owner/keyholder"
	"github.com/formthefog/formation/internal/owner/packs"
	"github.com/formthefog/formation/internal/protocol/api"
	storerun "github.com/formthefog/formation/store/run"
)

// Remedies returns what the owner can do about the status of an instance, by its codes. It asks no node.
func Remedies(c *client.Client, i api.Instance) []client.Remedy {
	out := slices.Concat(TakeoverRemedies(i), secretRemedies(i), packs.FetchRemedies(i), keyholder.OlderDiskRemedies(i))
	if i.HasCode(codes.Refused) {
		out = append(out, hosting.RefusalRemedies(i)...)
	}
	switch i.Code {
	case codes.NoNode, codes.NoMemory:
		if HasDeadHost(i) {
			out = append(out, startNodesRemedy)
		}
		out = append(out, RoomRemedy(i))
		if ready, _ := appinfo.Readiness(i); ready > 0 {
			out = append(out, client.Remedy{Text: "to ask only for the replicas that run", Command: fmt.Sprintf("form scale %s %d", i.Name, ready)})
		}
	case codes.KeepsSize:
		return append(out, client.Remedy{Text: "to end this notice, ship it with DISK and VOLUME at their present sizes; to list those", Command: "form disk ls " + i.Name})
	case codes.OverQuota:
		out = append(out, edit.QuotaRemedy)
	case codes.NodeSilent, codes.NoMajority:
		if len(i.StrandedOn) == 0 { // a removed node cannot return, and the status names the next step
			out = append(out, startNodesRemedy)
		}
	case codes.Undone:
		out = append(out, c.LogRemedy(i), KeepPreviousRemedy(i))
	case codes.NeedsTakeover, codes.Held, codes.AwaitsSecrets, codes.AwaitsKey:
	default:
		if appinfo.HasLog(i) {
			out = append(out, c.LogRemedy(i))
		}
	}
	return append(out, client.Remedy{Text: "to see why", Command: "form explain " + i.Name})
}

var startNodesRemedy = client.Remedy{Text: "start the nodes that do not answer; to list them", Command: "form node ls"}

// HasDeadHost reports whether a replica is on a node that does not answer, and no other node has taken it over.
func HasDeadHost(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live == "dead" })
}

// RoomRemedy lets a further node run an instance. A node that merely joins is not among its named hosts.
func RoomRemedy(i api.Instance) client.Remedy {
	if len(i.Spec.Operators) > 0 {
		return client.Remedy{Text: fmt.Sprintf("only its named hosts may run it; to name others: form update %s --on NODE", i.Name)}
	}
	return client.Remedy{Text: "to add a node", Command: "form member invite"}
}

// TakeoverRemedies returns an order for each replica that only its owner's takeover can start.
func TakeoverRemedies(i api.Instance) (out []client.Remedy) {
	for _, p := range i.Protection {
		if p.NeedsOwner && !p.Successor.IsZero() {
			out = append(out, TakeoverRemedy(i, p.Slot, p.NeedsAcceptLoss))
		}
	}
	return out
}

// TakeoverRemedy is the order to take one replica over.
func TakeoverRemedy(i api.Instance, slot int, acceptLoss bool) client.Remedy {
	r := client.Remedy{Text: "if the missing nodes will not return", Command: fmt.Sprintf("form takeover %s/%d", i.Name, slot)}
	if acceptLoss {
		r.Text, r.Command = r.Text+", and confirmed writes may be lost", r.Command+" --accept-loss"
	}
	return r
}

func secretRemedies(i api.Instance) (out []client.Remedy) {
	for _, name := range i.Spec.HeldFor {
		if up := (client.Remedy{Text: "to set its variables again, in the folder of its compose file", Command: "form up -d"}); storerun.IsVariablesSecret(name) {
			if !slices.Contains(out, up) {
				out = append(out, up)
			}
		} else if crdt.SecretName(name) {
			out = append(out, client.Remedy{Text: "to set the secret " + name, Command: fmt.Sprintf("form secret set %s %s", i.Name, name)})
		} else {
			out = append(out, client.Remedy{Text: "set its secrets; to list those that it has", Command: "form secret ls " + i.Name})
		}
	}
	if i.HasCode(codes.AwaitsSecrets) {
		out = append(out, client.Remedy{Text: "if no other node has its secrets", Command: "form secret sync " + i.Name})
	}
	if i.HasCode(codes.AwaitsKey) {
		out = append(out, keyholder.KeyRemedy(i))
	}
	return out
}

// KeepPreviousRemedy gives up an undone release.
func KeepPreviousRemedy(i api.Instance) client.Remedy {
	return client.Remedy{Text: "to keep the previous release for good", Command: "form disk rollback " + i.Name}
}

// LacksCopies reports whether an instance has volumes, and only their own node keeps them.
func LacksCopies(i api.Instance) bool { return appinfo.HasVolumes(i) && !i.HasCopies() }

// CopiesRemedy turns an instance's copies on.
func CopiesRemedy(i api.Instance) client.Remedy {
	return client.Remedy{Text: "to keep copies on other nodes", Command: fmt.Sprintf("form update %s --replicate sync", i.Name)}
}
