package client

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/api"
	storerun "github.com/formthefog/formation/store/run"
)

// Remedy is a hint whose command a front end can show apart.
type Remedy struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"` // works when typed
}

// String returns the remedy as a hint.
func (r Remedy) String() string {
	if r.Command == "" {
		return r.Text
	}
	return r.Text + ": " + r.Command
}

func hintsOf(list []Remedy) (hints []string) {
	for _, r := range list {
		hints = append(hints, r.String())
	}
	return hints
}

// Remedies returns what the owner can do about the status of an instance, by its codes. It asks no node.
func (c *Client) Remedies(i api.Instance) []Remedy {
	out := slices.Concat(TakeoverRemedies(i), secretRemedies(i), fetchRemedies(i), olderDiskRemedies(i))
	if i.HasCode(codes.Refused) {
		out = append(out, refusalRemedies(i)...)
	}
	switch i.Code {
	case codes.NoNode, codes.NoMemory:
		if HasDeadHost(i) {
			out = append(out, startNodesRemedy)
		}
		out = append(out, RoomRemedy(i))
		if ready, _ := Readiness(i); ready > 0 {
			out = append(out, Remedy{"to ask only for the replicas that run", fmt.Sprintf("form manage scale %s %d", i.Name, ready)})
		}
	case codes.KeepsSize:
		return append(out, Remedy{"to end this notice, ship it with DISK and VOLUME at their present sizes; to list those", "form manage disk ls " + i.Name})
	case codes.OverQuota:
		out = append(out, QuotaRemedy)
	case codes.NodeSilent, codes.NoMajority:
		if len(i.StrandedOn) == 0 { // a removed node cannot return, and the status names the next step
			out = append(out, startNodesRemedy)
		}
	case codes.Undone:
		out = append(out, c.logRemedy(i), keepPreviousRemedy(i))
	case codes.NeedsTakeover, codes.Held, codes.AwaitsSecrets, codes.AwaitsKey:
	default:
		if HasLog(i) {
			out = append(out, c.logRemedy(i))
		}
	}
	return append(out, Remedy{"to see why", "form manage explain " + i.Name})
}

// QuotaRemedy is for replicas and copies that the owner's quota has no room for.
var QuotaRemedy = Remedy{"ask for less, delete an instance, or get a larger quota; to see yours", "form member ls"}

var startNodesRemedy = Remedy{"start the nodes that do not answer; to list them", "form node ls"}

// HasDeadHost reports whether a replica is on a node that does not answer, and no other node has taken it over.
func HasDeadHost(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live == "dead" })
}

// RoomRemedy lets a further node run an instance. A node that merely joins is not among its named hosts.
func RoomRemedy(i api.Instance) Remedy {
	if len(i.Spec.Operators) > 0 {
		return Remedy{Text: fmt.Sprintf("only its named hosts may run it; to name others: form manage update %s --on NODE", i.Name)}
	}
	return Remedy{"to add a node", "form net invite"}
}

// TakeoverRemedies returns an order for each replica that only its owner's takeover can start.
func TakeoverRemedies(i api.Instance) (out []Remedy) {
	for _, p := range i.Protection {
		if p.NeedsOwner && !p.Successor.IsZero() {
			out = append(out, TakeoverRemedy(i, p.Slot, p.NeedsAcceptLoss))
		}
	}
	return out
}

// TakeoverRemedy is the order to take one replica over.
func TakeoverRemedy(i api.Instance, slot int, acceptLoss bool) Remedy {
	r := Remedy{"if the missing nodes will not return", fmt.Sprintf("form manage takeover %s/%d", i.Name, slot)}
	if acceptLoss {
		r.Text, r.Command = r.Text+", and confirmed writes may be lost", r.Command+" --accept-loss"
	}
	return r
}

func secretRemedies(i api.Instance) (out []Remedy) {
	for _, name := range i.Spec.HeldFor {
		if up := (Remedy{"to set its variables again, in the folder of its compose file", "form up -d"}); storerun.IsVariablesSecret(name) {
			if !slices.Contains(out, up) {
				out = append(out, up)
			}
		} else if crdt.SecretName(name) {
			out = append(out, Remedy{"to set the secret " + name, fmt.Sprintf("form secret set %s %s", i.Name, name)})
		} else {
			out = append(out, Remedy{"set its secrets; to list those that it has", "form secret ls " + i.Name})
		}
	}
	if i.HasCode(codes.AwaitsSecrets) {
		out = append(out, Remedy{"if no other node has its secrets", "form secret sync " + i.Name})
	}
	if i.HasCode(codes.AwaitsKey) {
		out = append(out, KeyRemedy(i))
	}
	return out
}

// KeyRemedy gives a confidential instance its key.
func KeyRemedy(i api.Instance) Remedy {
	return Remedy{"if no other guest has the key", "form secret sync " + i.Name}
}

func keepPreviousRemedy(i api.Instance) Remedy {
	return Remedy{"to keep the previous release for good", "form manage rollback " + i.Name}
}

// HasVolumes reports whether an instance has volumes. The volume of a task does not count, because it is a
// builder's cache.
func HasVolumes(i api.Instance) bool {
	return i.Spec.Labels[plan.TasksLabel] != plan.TasksRun && i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept
}

// LacksCopies reports whether an instance has volumes, and only their own node keeps them.
func LacksCopies(i api.Instance) bool { return HasVolumes(i) && !i.HasCopies() }

// CopiesRemedy turns an instance's copies on.
func CopiesRemedy(i api.Instance) Remedy {
	return Remedy{"to keep copies on other nodes", fmt.Sprintf("form manage update %s --replicate sync", i.Name)}
}
