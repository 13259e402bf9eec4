package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/status"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/appinfo"
	"github.com/formthefog/formation/internal/text/advice"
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

// Concern is something that needs attention. It is about an app or a node.
type Concern struct {
	Severity Severity `json:"severity"`
	Kind     string   `json:"kind"`          // a fixed word for programs, such as crash-loop
	App      string   `json:"app,omitempty"` // an ID
	Node     stmt.Key `json:"node,omitzero"`
	Name     string   `json:"name"` // of the app or node
	Text     string   `json:"text"` // one sentence, which contains the name
	Remedies []Remedy `json:"remedies"`
}

// compareSeverities sorts the gravest first.
func compareSeverities(a, b Severity) int {
	return cmp.Compare(slices.Index(severities, a), slices.Index(severities, b))
}

// inspector collects concerns.
type inspector struct {
	client   *client.Client
	commands commands
	names    crdt.NodeNames
	found    []Concern
}

// findConcerns judges what a node has answered. list is sorted by name.
func findConcerns(c *client.Client, keyless bool, self api.Self, nodes []api.Node, list []api.Instance) []Concern {
	in := &inspector{client: c, commands: newCommands(list, keyless), names: nameNodes(nodes), found: []Concern{}}
	in.checkSelf(self)
	seen, awaited := map[string]bool{}, map[stmt.Key]bool{}
	hosts := lists.Count(nodes, func(n api.Node) bool { return !plan.IsWitness(n.Labels) })
	for _, i := range list {
		in.checkStatus(i)
		if !seen[i.ID] { // services share their VM's data and settings
			seen[i.ID] = true
			in.checkCopies(wholeVM(i), hosts)
			in.checkSettings(wholeVM(i))
			in.checkIngresses(wholeVM(i))
		}
		for _, r := range i.Replicas {
			awaited[r.Node] = true
		}
	}
	for _, n := range nodes {
		in.checkNode(n, awaited[n.Key])
	}
	slices.SortStableFunc(in.found, func(a, b Concern) int { return compareSeverities(a.Severity, b.Severity) })
	return in.found
}

func (in *inspector) addApp(severity Severity, kind string, i api.Instance, text string, remedies []Remedy) {
	in.found = append(in.found, Concern{Severity: severity, Kind: kind, App: i.ID, Name: i.Name, Text: text, Remedies: remedies})
}

// classifyStatus returns the kind of an instance's trouble, and the words that follow its name. The kind is "" if the
// instance is well, or on its way.
func classifyStatus(i api.Instance) (kind, words string) {
	ready, wanted := appinfo.Readiness(i)
	switch {
	case isStopped(i) && i.Status != api.StatusFailure:
		return "", ""
	case len(status.TakeoverRemedies(i)) > 0:
		return "needs-takeover", "needs a takeover by its owner"
	case i.HasCode(codes.Held), i.HasCode(codes.AwaitsSecrets):
		return "secrets-missing", "lacks secrets"
	case i.HasCode(codes.AwaitsKey):
		return "key-missing", "lacks its key"
	case i.Code == codes.NoIngress:
		return "site-unreachable", "cannot be reached by visitors"
	case i.Code == codes.Undone:
		return "release-undone", "has returned to its previous release"
	case slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.CrashLoop && !r.Ready && r.Live != "dead" }):
		return "crash-loop", "crashes at every start"
	case i.Code == codes.NodeSilent, i.Code == codes.NoMajority, (i.Code == codes.NoNode || i.Code == codes.NoMemory) && status.HasDeadHost(i):
		return "waits-for-node", "waits for nodes that do not answer"
	case i.Code == codes.NoNode && len(i.Spec.Operators) > 0:
		return "shortage", "lacks a host for its replicas"
	case i.Code == codes.NoNode, i.Code == codes.NoMemory, i.Code == codes.OverQuota:
		return "shortage", "lacks room for its replicas"
	case i.Status == api.StatusFailure, i.HasCode(codes.FetchFailed), i.HasCode(codes.OlderDisk):
		return "failed", "has failed"
	case i.Status == api.StatusPending, slices.Contains(harmless, i.Code):
		return "", ""
	case ready < wanted:
		return "degraded", "runs with fewer replicas"
	case i.Code == codes.KeepsSize:
		return "keeps-size", "has more space than its release asks for"
	}
	return "remark", "serves, but reports a problem"
}

// harmless are the codes of a SUCCESS that needs no attention.
var harmless = []codes.Code{
	codes.Ready, codes.Stopped, codes.Stopping, codes.Completed, codes.SwitchedOff, codes.TaskAbandoned,
	codes.HandsOver, codes.Moving, codes.Switching, codes.StartsBeside, codes.FetchesPack,
}

func (in *inspector) checkStatus(i api.Instance) {
	kind, words := classifyStatus(i)
	if kind == "" {
		return
	}
	severity := Warning
	if ready, _ := appinfo.Readiness(i); ready == 0 || kind == "site-unreachable" || kind == "needs-takeover" { // its writes wait
		severity = Critical
	} else if kind == "keeps-size" {
		severity = Notice
	}
	text := i.Name + " " + words
	if i.Reason != "" {
		text += ": " + i.Reason
	}
	in.addApp(severity, kind, i, text, in.commands.remedies(i, func(i api.Instance) []advice.Text { return status.Remedies(in.client, i) }))
}

// checkCopies reports data that is protected less than it should be. A replica without a holder has a status for that.
func (in *inspector) checkCopies(i api.Instance, nodes int) {
	if status.LacksCopies(i) && i.Spec.Replicate != crdt.ReplicateOff {
		in.addApp(Notice, "no-copies", i, "the volumes of "+i.Name+" exist on one node only", in.commands.one(i, status.CopiesRemedy))
	}
	ready, _ := appinfo.Readiness(i)
	for _, p := range i.Protection {
		name := replicaName(i, p.Slot)
		inspect := func(i api.Instance) advice.Text {
			if p.OverQuota {
				return edit.QuotaRemedy
			}
			if len(i.Spec.Operators) > 0 && len(p.Copies) == p.InStep { // no other host has begun a copy
				return advice.Textf("only its named hosts may keep a copy; if they all run and have room, name more hosts with {form update --on}; to list them: {form inspect %s}", i.Name)
			}
			return advice.Textf("unless a standby is catching up, start its node, free space there, or add a node; to list the standbys: {form inspect %s}", i.Name)
		}
		switch {
		case p.HolderAbsent, p.Waiting, p.Epoch == 0:
		case p.LacksRoom && p.InStep > 0 && ready > 0:
			in.addApp(Warning, "no-takeover", i, name+" would stay down if its node died: "+p.Text, in.commands.one(i, func(i api.Instance) advice.Text {
				return advice.Textf("add a node with room for it, or ship it with less MEM; to see what each node lacks: {form explain %s}", i.Name)
			}))
		case p.InStep > 0 && p.InStep >= min(p.Wanted, nodes-1) && !p.Automatic:
			in.addApp(Notice, "manual-takeover", i, "if the node of "+name+" dies, a takeover needs its owner, because too few other nodes can vote",
				remediesOf(advice.Textf("any small third machine can vote: {form node add USER@HOST --witness}")))
		case p.InStep >= p.Wanted:
		case nodes == 1:
			in.addApp(Notice, "no-copies", i, "the data of "+name+" exists on one node only, because the swarm has no other",
				remediesOf(advice.Textf("to add a node: {form member invite}")))
		case p.InStep == 0:
			in.addApp(Critical, "no-copy-in-step", i, name+" has no copy in step: "+in.describeStandbys(p), in.commands.one(i, inspect))
		case p.InStep < nodes-1:
			in.addApp(Warning, "copies-missing", i, name+" lacks a copy: "+in.describeStandbys(p), in.commands.one(i, inspect))
		}
	}
}

// describeStandbys tells what is wrong with the standbys. p.Text would name the order for a takeover, which does
// not apply while the holder runs.
func (in *inspector) describeStandbys(p api.Protection) string {
	text := fmt.Sprintf("%d of %d standbys in step", p.InStep, p.Wanted)
	if p.OverQuota {
		text += ", as its owner's quota of disk allows no more"
	}
	for _, c := range p.Copies {
		if c.State == crdt.CopyInStep {
			continue
		}
		text += fmt.Sprintf("; the copy on %s is %s", in.names.Show(c.Node), strings.ReplaceAll(string(c.State), "-", " "))
		if c.Problem != "" {
			text += ": " + c.Problem
		}
	}
	return text
}

// checkIngresses reports an own domain that has lost some of its ingress nodes. Its name may lead to no other.
func (in *inspector) checkIngresses(i api.Instance) {
	u, found := lists.Find(i.Public, func(u api.PublicURL) bool { return u.Own && len(u.Silent) > 0 && !u.IsUnreachable() })
	if found && !isStopped(i) {
		in.addApp(Warning, "ingress-silent", i, fmt.Sprintf("visitors reach %s at %s only if its name also leads to another ingress than %s",
			i.Name, u.URL, lists.Join(u.Silent, " and ", in.names.Show)), remediesOf(advice.Textf("to see where it leads: {form domain check}")))
	}
}

func (in *inspector) checkSettings(i api.Instance) {
	if i.Simulated {
		in.addApp(Warning, "unprotected", i, i.Name+" is "+client.Unprotected, in.commands.one(i, func(i api.Instance) advice.Text {
			return advice.Textf("keep real secrets out of it; to see its conditions: {form inspect %s}", i.Name)
		}))
	}
	if i.Spec.Frozen {
		in.addApp(Warning, "frozen", i, i.Name+" is frozen: two different statements were signed for one change", in.commands.one(i, func(i api.Instance) advice.Text {
			return advice.Textf("stop any other program that signs with its owner's key, and sign any change, such as: {form restart %s}", i.Name)
		}))
	}
	for _, k := range i.Spec.Leaving {
		in.addApp(Notice, "leaving", i, fmt.Sprintf("%s is still leaving %s, which may be able to read it until then", i.Name, in.names.Show(k)),
			remediesOf(advice.Textf("to finish, repeat the {form update} that has changed its hosts")))
	}
}

func (in *inspector) addNode(severity Severity, kind string, node stmt.Key, words string, remedies ...advice.Text) {
	name := in.names.Show(node)
	in.found = append(in.found, Concern{Severity: severity, Kind: kind, Node: node, Name: name, Text: name + words, Remedies: remediesOf(remedies...)})
}

func (in *inspector) checkSelf(self api.Self) {
	doctor := advice.Textf("to check the node: {form doctor}")
	if self.Alone != "" {
		in.addNode(Critical, "node-alone", self.Node.Key, " is cut off, so this picture may be out of date: "+self.Alone, doctor)
	}
	if !self.Node.Supports(plan.FeatureOverview) {
		in.addNode(Notice, "node-outdated", self.Node.Key, " runs an older version of formd, which shows no copies and no forecasts, so this picture may lack concerns",
			advice.Textf("upgrade formd, or connect to another node with --peer; to see the versions: {form node ls}"))
	}
	for _, warning := range self.Warnings {
		detail, fix := api.SplitWarning(warning)
		remedies := []advice.Text{doctor}
		if fix != "" {
			remedies = []advice.Text{advice.Plain(fix), doctor}
		}
		in.addNode(Notice, "node-warning", self.Node.Key, " warns: "+detail, remedies...)
	}
}

// checkNode suggests to forget a dead node only if no replica is left there, because that replica would start empty.
func (in *inspector) checkNode(n api.Node, hasReplicas bool) {
	word := nodeWord(n, in.names)
	status := advice.Textf("to see its addresses and its latest events: {form node status %s}", word)
	if n.Live == "dead" {
		remedies := []advice.Text{advice.Plain("start formd on its host, or check the routes and firewalls"), status}
		if !hasReplicas && n.Instances == 0 && n.Copies == 0 {
			remedies = append(remedies, advice.Textf("if it will not return: {form node forget %s}", word))
		}
		words := " does not answer"
		if plan.Unwritable(n.Labels) {
			words += "; it last reported that it " + plan.DescribeUnwritable(n.Labels)
		}
		in.addNode(Warning, "node-dead", n.Key, words, remedies...)
		return
	}
	if n.Twin != "" {
		in.addNode(Warning, "node-twin", n.Key, " has a twin: two hosts run with its key", advice.Plain(api.TwinFix), status)
	}
	if plan.Unwritable(n.Labels) {
		in.addNode(Warning, "node-disk-full", n.Key, " "+plan.DescribeUnwritable(n.Labels), advice.Plain("free some space on its host, or repair the disk under --data"), status)
	}
}

// replicaName omits the slot of an instance that has only one.
func replicaName(i api.Instance, slot int) string {
	if i.Desired.Replicas <= 1 {
		return i.Name
	}
	return fmt.Sprintf("%s/%d", i.Name, slot)
}
