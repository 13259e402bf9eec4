// Package attention has the rules for what needs an owner's attention. form ls --attention shows their findings, and
// nodes send them to webhooks.
//
// Guarantee: the functions are pure. Not guaranteed: that the texts are harmless, because they quote nodes and guests.
package attention

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Severity tells how grave a Concern is.
type Severity string

// The severities, gravest first.
const (
	Critical Severity = "critical" // an app does not serve, or data is in danger now
	Warning  Severity = "warning"  // something has failed or is missing, but the apps serve
	Notice   Severity = "notice"   // a risk that the owner may have chosen
)

var severities = []Severity{Critical, Warning, Notice}

// Compare sorts the gravest first.
func Compare(a, b Severity) int {
	return cmp.Compare(slices.Index(severities, a), slices.Index(severities, b))
}

// Finding is something that needs attention. It is about an app or a node.
type Finding struct {
	Severity Severity `json:"severity"`
	Kind     string   `json:"kind"`          // a fixed word for programs, such as crash-loop
	App      string   `json:"app,omitempty"` // an ID
	Node     stmt.Key `json:"node,omitzero"`
	Name     string   `json:"name"` // of the app or node
	Text     string   `json:"text"` // one sentence, which contains the name
	// Place is that of a replica in the queue for a takeover, counted from 1 among the listed apps.
	Place int `json:"place,omitempty"`

	About      string          `json:"-"` // tells apart the findings of one kind about one app: a slot, or a job
	Instance   *api.Instance   `json:"-"` // nil for a node
	Protection *api.Protection `json:"-"` // nil unless it is about the copies of one replica
}

// The kinds of findings, except those of an app's status.
const (
	NoCopies           = "no-copies"
	NoTakeover         = "no-takeover"
	ManualTakeover     = "manual-takeover"
	NoCopyInStep       = "no-copy-in-step"
	CopiesMissing      = "copies-missing"
	IngressSilent      = "ingress-silent"
	SiteUnreachable    = "site-unreachable" // also a kind of status
	Unprotected        = "unprotected"
	PlainVariables     = "plain-variables"
	OpenProject        = "open-project"
	CertificateDue     = "certificate-due"
	CertificateExpired = "certificate-expired"
	OutdatedBase       = "outdated-base"
	Frozen             = "frozen"
	Leaving            = "leaving"
	BackupOverdue      = "backup-overdue"
	BackupFailed       = "backup-failed"
	BackupWaits        = "backup-waits"
	BackupDamaged      = "backup-damaged"
	JobFailed          = "job-failed"
	NodeDead           = "node-dead"
	NodeOlder          = "node-older"
	NodeTwin           = "node-twin"
	NodeDiskFull       = "node-disk-full"
	NodeLacksMemory    = "node-short-of-memory"
)

// OfApp returns a finding about an app.
func OfApp(severity Severity, kind string, i api.Instance, text string) Finding {
	return Finding{Severity: severity, Kind: kind, App: i.ID, Name: i.Name, Text: text, Instance: &i}
}

// OfNode returns a finding about a node. words follow its name.
func OfNode(severity Severity, kind string, node stmt.Key, names crdt.NodeNames, words string) Finding {
	return Finding{Severity: severity, Kind: kind, Node: node, Name: names.Show(node), Text: names.Show(node) + words}
}

// Find judges the nodes and instances that one node reports, gravest first.
func Find(nodes []api.Node, list []api.Instance) (found []Finding) {
	names, seen := NameNodes(nodes), map[string]bool{}
	hosts := lists.Count(nodes, func(n api.Node) bool { return !nodelabel.IsWitness(n.Labels) })
	queue := newTakeoverQueue(list)
	for _, i := range list {
		found = append(found, ofStatus(i, queue, names)...)
		if !seen[i.ID] { // services share their VM's data and settings
			seen[i.ID], i = true, WholeVM(i)
			found = append(found, ofEmptyStarts(i, names)...)
			found = append(append(found, ofCopies(i, hosts, names)...), ofSettings(i, names)...)
		}
	}
	for _, n := range nodes {
		found = append(found, ofHealth(n, names)...)
	}
	slices.SortStableFunc(found, func(a, b Finding) int { return Compare(a.Severity, b.Severity) })
	return found
}

func ofHealth(n api.Node, names crdt.NodeNames) (found []Finding) {
	if n.Live == "dead" {
		words := " does not answer"
		if nodelabel.Unwritable(n.Labels) {
			words += "; it last reported that it " + nodelabel.DescribeUnwritable(n.Labels)
		}
		return []Finding{OfNode(Warning, NodeDead, n.Key, names, words)}
	}
	found = ofStateLog(n, names)
	hasLabels := n.Version != "" && len(n.Labels) > 0 // a brief list has those of a node of version bac285a6
	if hasLabels && nodelabel.ProtocolOf(n.Labels, n.Features) < nodelabel.ProtocolPrivate {
		found = append(found, OfNode(Warning, NodeOlder, n.Key, names, " runs an older formd, which gives its packs and the output of crashes to every member"))
	}
	if n.Twin != "" {
		found = append(found, OfNode(Warning, NodeTwin, n.Key, names, " has a twin: two hosts run with its key"))
	}
	if nodelabel.Unwritable(n.Labels) {
		found = append(found, OfNode(Warning, NodeDiskFull, n.Key, names, " "+nodelabel.DescribeUnwritable(n.Labels)))
	}
	if nodelabel.IsShortOfMemory(n.Labels) {
		found = append(found, OfNode(Warning, NodeLacksMemory, n.Key, names, " is short of memory, and gets no new replicas"))
	}
	return found
}

// NameNodes returns the names of nodes as form shows them.
func NameNodes(nodes []api.Node) crdt.NodeNames {
	return crdt.NameNodes(func(yield func(stmt.Key, string) bool) {
		for _, n := range nodes {
			if !yield(n.Key, n.Name) {
				return
			}
		}
	})
}

// WholeVM returns the instance that a compose service runs in.
func WholeVM(i api.Instance) api.Instance {
	i.Name, i.Service, i.RunsIn = cmp.Or(i.RunsIn, i.Name), "", ""
	return i
}

// ReplicaName omits the slot of an instance that has only one.
func ReplicaName(i api.Instance, slot int) string {
	if i.Desired.Replicas <= 1 {
		return i.Name
	}
	return fmt.Sprintf("%s/%d", i.Name, slot)
}
