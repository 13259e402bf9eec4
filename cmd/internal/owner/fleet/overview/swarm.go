// Package overview has the verbs that show a whole swarm: its present state, what needs attention, what the death
// of a node would cause, and where replicas ran in the past.
//
// Guarantees: no verb changes anything. Lists are never nil. The commands in remedies contain only names and IDs
// that are safe to type.
//
// Not guaranteed: that the answering node is honest or up to date. All texts may come from strangers.
package overview

import (
	"cmp"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Swarm is a compact picture of a swarm, as one node sees it.
type Swarm struct {
	Network   string    `json:"network"`
	Self      stmt.Key  `json:"self"` // the answering node
	Caller    Caller    `json:"caller"`
	Nodes     []Node    `json:"nodes"`     // by name
	Apps      []App     `json:"apps"`      // those of form ls, by name
	Paths     []Path    `json:"paths"`     // at most MaxPaths
	Attention []Concern `json:"attention"` // gravest first
}

// Caller tells who has asked.
type Caller struct {
	Owner   stmt.Key `json:"owner,omitzero"`
	Socket  bool     `json:"socket"`  // connected by the node's unix socket, as its operator
	Keyless bool     `json:"keyless"` // has no key, and so sees the apps of all owners
}

// Node is one node of a Swarm. Its counts include the apps of all owners.
type Node struct {
	Key        stmt.Key `json:"key"`
	Name       string   `json:"name"` // as form shows it: never empty, and unique
	Region     string   `json:"region"`
	Live       string   `json:"live"` // alive, suspect, dead or unknown
	Draining   bool     `json:"draining"`
	CPUs       int      `json:"cpus"`
	Memory     uint64   `json:"memory_bytes"`
	Disk       uint64   `json:"disk_bytes"`
	FreeMemory uint64   `json:"free_memory_bytes"`
	FreeDisk   uint64   `json:"free_disk_bytes"`
	Replicas   int      `json:"replicas"`
	Copies     int      `json:"copies"`
}

// App is one line of form ls. Compose services that share a VM have the same ID, and different names.
type App struct {
	ID           string     `json:"id"`
	Name         string     `json:"name"`
	RunsIn       string     `json:"runs_in,omitempty"` // for such a service, the name of the instance
	Owner        stmt.Key   `json:"owner,omitzero"`    // only if it is not the caller
	Status       string     `json:"status"`            // PENDING, SUCCESS or FAILURE
	Reason       string     `json:"reason"`
	Code         codes.Code `json:"code"`
	Undone       bool       `json:"undone"` // its latest release has failed, and the previous one serves
	Stopped      bool       `json:"stopped"`
	Down         bool       `json:"down"` // no replica serves since the death of a node
	Wanted       int        `json:"wanted"`
	Ready        int        `json:"ready"`
	URLs         []string   `json:"urls"`
	Confidential bool       `json:"confidential"`
	Simulated    bool       `json:"simulated"` // UNPROTECTED
	Replicas     []Replica  `json:"replicas"`
	Copies       []Copy     `json:"copies"` // on standbys
}

// Replica is a node's claim on a slot. During a move, two nodes have one for the same slot.
type Replica struct {
	Slot  int      `json:"slot"`
	Node  stmt.Key `json:"node"`
	Phase string   `json:"phase"`
	Ready bool     `json:"ready"`
}

// Copy is a standby's copy of the data of a slot.
type Copy struct {
	Slot  int            `json:"slot"`
	Node  stmt.Key       `json:"node"`
	State crdt.CopyState `json:"state"`
}

func compactNodes(nodes []api.Node, names crdt.NodeNames) []Node {
	out := make([]Node, 0, len(nodes))
	for _, n := range nodes {
		out = append(out, Node{
			Key: n.Key, Name: names.Show(n.Key), Region: n.Region, Live: n.Live, Draining: n.Draining, CPUs: n.CPUs,
			Memory: n.Memory, Disk: n.Disk, FreeMemory: *cmp.Or(n.FreeMemory, &n.Memory), FreeDisk: *cmp.Or(n.FreeDisk, &n.Disk),
			Replicas: n.Instances, Copies: n.Copies,
		})
	}
	slices.SortFunc(out, func(a, b Node) int { return cmp.Or(strings.Compare(a.Name, b.Name), a.Key.Compare(b.Key)) })
	return out
}

func compactApp(i api.Instance, caller stmt.Key) App {
	a := App{
		ID: i.ID, Name: i.Name, RunsIn: i.RunsIn, Status: i.Status, Reason: i.Reason, Code: i.Code, Stopped: appinfo.IsStopped(i),
		Down: appinfo.IsDown(i), Confidential: i.Confidential, Simulated: i.Simulated, URLs: []string{}, Replicas: []Replica{}, Copies: []Copy{},
	}
	if i.Owner != caller {
		a.Owner = i.Owner
	}
	a.Ready, a.Wanted = appinfo.Readiness(i)
	a.Undone = a.Ready > 0 && appinfo.WhyUndone(i) != ""
	for _, u := range i.Public {
		a.URLs = append(a.URLs, u.URL)
	}
	for _, r := range i.Replicas {
		a.Replicas = append(a.Replicas, Replica{Slot: r.Slot, Node: r.Node, Phase: r.Phase, Ready: r.Ready})
	}
	for _, p := range i.Protection {
		for _, c := range p.Copies {
			a.Copies = append(a.Copies, Copy{Slot: p.Slot, Node: c.Node, State: c.State})
		}
	}
	return a
}
