package overview

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Outcome tells what would happen if a node died now, and nothing else changed. It lists the apps that form ls shows.
type Outcome struct {
	Node     stmt.Key      `json:"node"`
	Name     string        `json:"name"`
	Summary  string        `json:"summary"`  // one sentence
	Replicas []ReplicaFate `json:"replicas"` // those on the node, gravest first
	Copies   []CopyFate    `json:"copies"`   // the replicas that would go on with one copy fewer
	Voters   []VoterFate   `json:"voters"`   // the apps for which the node votes
	Sites    []SiteFate    `json:"sites"`    // the URLs that the node serves as an ingress
	Network  []NetworkFate `json:"network"`  // what concerns no single app
	// Others counts the node's replicas of other owners. The prediction includes the room that they would take.
	Others int `json:"other_replicas"`
}

// Fate is the part that all lines of an Outcome have.
type Fate struct {
	Severity Severity `json:"severity"` // Notice: the nodes would mend it by themselves
	App      string   `json:"app"`      // an ID
	Name     string   `json:"name"`
	Text     string   `json:"text"`     // one sentence, which contains the name
	Remedies []Remedy `json:"remedies"` // for the time after the death
}

// NetworkFate tells what the network itself, or its other owners, would lose. Its App is empty, and its Name is the node's.
type NetworkFate struct {
	Fate
	Kind string `json:"kind"` // KindRootKey or KindOtherOwners
}

// The kinds of a NetworkFate.
const (
	KindRootKey     = "root-key"
	KindOtherOwners = "other-owners" // sums up the apps that the Outcome does not list
)

// ReplicaFate tells what would become of a replica.
type ReplicaFate struct {
	Fate
	Slot int `json:"slot"`
	// Verdict is restarts, waits, needs-owner (only the owner's takeover helps) or stopped (it does not run anyway).
	Verdict explain.Verdict `json:"verdict"`
	To      stmt.Key        `json:"to,omitzero"` // where it would restart; with needs-owner, after the takeover
	ToName  string          `json:"to_name,omitempty"`
	// WithData is true if To has a copy of the data. Otherwise the replica would start there with an empty disk.
	WithData bool `json:"with_data"`
	// Loss is what its disks would lose if the node never returned.
	Loss world.Loss `json:"loss"`
	// LacksSecrets is true if no other node has all its secrets, so that it starts nowhere until its owner sends them.
	LacksSecrets bool `json:"lacks_secrets"`
}

// CopyFate tells how a replica would be protected without the node's copy. For a holder, that is after the takeover.
type CopyFate struct {
	Fate
	Slot   int      `json:"slot"`
	To     stmt.Key `json:"to,omitzero"` // the node that would get a new copy, if there is one
	ToName string   `json:"to_name,omitempty"`
	Left   int      `json:"copies_in_step"` // with the holder's own, if it answers
	// Automatic is true if a standby could still take over without the owner.
	Automatic bool `json:"automatic_takeover"`
	isLast    bool // no node that answers would have the data
}

// VoterFate tells whether enough voters would be left.
type VoterFate struct {
	Fate
	Slot     int  `json:"slot"` // of the copies that they vote on; -1 for the voters of a partition contract
	Voters   int  `json:"voters"`
	Left     int  `json:"left"`
	Majority bool `json:"majority"`
}

// SiteFate tells whether a URL would still be served.
type SiteFate struct {
	Fate
	URL  string `json:"url"`
	Left int    `json:"ingresses_left"`
}

// WhatIf predicts what the death of a node would cause. node is a word for client.MatchNode; "" means the
// connected node.
func WhatIf(ctx context.Context, c *client.Client, node string) (Outcome, error) {
	return predictDeath(ctx, c, node, false)
}

// WhatIfForAll is WhatIf with a line for each app of every owner.
func WhatIfForAll(ctx context.Context, c *client.Client, node string) (Outcome, error) {
	return predictDeath(ctx, c, node, true)
}

func predictDeath(ctx context.Context, c *client.Client, node string, listsAll bool) (Outcome, error) {
	owner, err := c.OwnerFilter()
	if err != nil {
		return Outcome{}, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return Outcome{}, err
	}
	nodes, err := c.API().BriefNodes(ctx)
	if err != nil {
		return Outcome{}, err
	}
	dying := self.Node
	if node != "" {
		if dying, err = client.MatchNode(nodes, node); err != nil {
			return Outcome{}, err
		}
	}
	forecast, err := c.API().WhatIf(ctx, dying.Key)
	if err != nil {
		return Outcome{}, err
	}
	filter := owner
	if listsAll {
		filter = nil
	}
	list, err := c.API().Instances(ctx, filter)
	if err != nil {
		return Outcome{}, err
	}
	return describeForecast(forecast, dying, nodes, list, owner), nil
}

// describeForecast words the parts of a forecast that concern the instances in list, and sums the others up. caller
// is nil without a key.
func describeForecast(f explain.Forecast, dyingNode api.Node, nodes []api.Node, list []api.Instance, caller *stmt.Key) Outcome {
	n, dying := narrator{names: attention.NameNodes(nodes), commands: newCommands(list, caller == nil)}, dyingNode.Key
	n.commands.caller = caller
	n.dying, n.isDead = n.names.Show(dying), dyingNode.Live == "dead"
	o := Outcome{Node: dying, Name: n.dying, Replicas: []ReplicaFate{}, Copies: []CopyFate{}, Voters: []VoterFate{}, Sites: []SiteFate{}}
	o.Network = n.describeRootKey(f)
	lives, byID := map[stmt.Key]bool{}, map[string]api.Instance{}
	for _, node := range nodes {
		lives[node.Key] = node.Live != "dead" && node.Key != dying
	}
	for _, i := range list {
		byID[i.ID] = i
		for _, u := range i.Public {
			if slices.Contains(u.Nodes, dying) {
				left := slices.DeleteFunc(slices.Clone(u.Nodes), func(k stmt.Key) bool { return !lives[k] })
				o.Sites = append(o.Sites, n.describeSite(i, u.URL, len(left)))
			}
		}
	}
	var others othersTally
	for _, r := range f.Replicas {
		if i, listed := byID[r.Instance]; listed {
			o.Replicas = append(o.Replicas, n.describeReplica(i, r))
		} else {
			o.Others++
			others.addReplica(r)
		}
	}
	for _, c := range f.Copies {
		if i, listed := byID[c.Instance]; listed {
			o.Copies = append(o.Copies, n.describeCopy(i, c))
		} else {
			others.addCopy(c)
		}
	}
	for _, v := range f.Voters {
		if i, listed := byID[v.Instance]; listed {
			o.Voters = append(o.Voters, n.describeVoters(i, v))
		} else if !v.Majority {
			others.loseMajority++
		}
	}
	o.Network = append(o.Network, n.describeOthers(others, nodeWord(dyingNode, n.names))...)
	slices.SortStableFunc(o.Replicas, func(a, b ReplicaFate) int { return a.compare(b.Fate) })
	slices.SortStableFunc(o.Copies, func(a, b CopyFate) int { return a.compare(b.Fate) })
	slices.SortStableFunc(o.Voters, func(a, b VoterFate) int { return a.compare(b.Fate) })
	slices.SortStableFunc(o.Sites, func(a, b SiteFate) int { return a.compare(b.Fate) })
	o.Summary = summarize(o)
	return o
}
