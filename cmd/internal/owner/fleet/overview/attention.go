package overview

import (
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Severity and its values are those of package attention.
type Severity = attention.Severity

// The severities, gravest first.
const (
	Critical = attention.Critical
	Warning  = attention.Warning
	Notice   = attention.Notice
)

// Concern is a finding with its next steps.
type Concern struct {
	attention.Finding
	Remedies []Remedy `json:"remedies"`
}

// adviser finds the remedies of findings.
type adviser struct {
	client   *client.Client
	commands commands
	nodes    []api.Node
	names    crdt.NodeNames
	awaited  map[stmt.Key]bool // the nodes that have a replica
}

// findConcerns judges what a node has answered. list is sorted by name.
func findConcerns(c *client.Client, keyless bool, self api.Self, nodes []api.Node, list []api.Instance) []Concern {
	a := adviser{client: c, commands: newCommands(list, keyless), nodes: nodes, names: attention.NameNodes(nodes), awaited: map[stmt.Key]bool{}}
	for _, i := range list {
		for _, r := range i.Replicas {
			a.awaited[r.Node] = true
		}
	}
	return WithDuties(a.checkSelf(self), a.advise(attention.Find(nodes, list)))
}

func (a adviser) advise(found []attention.Finding) []Concern {
	return lists.Map(found, func(f attention.Finding) Concern {
		if f.Instance == nil {
			return Concern{f, remediesOf(a.adviseOnNode(f)...)}
		}
		if text := generalAdvice[f.Kind]; text != nil && (f.Kind != attention.NoCopies || f.Protection != nil) {
			return Concern{f, remediesOf(text)}
		}
		return Concern{f, a.commands.remedies(*f.Instance, func(i api.Instance) []advice.Text { return a.adviseOnApp(f, i) })}
	})
}

// generalAdvice names no app.
var generalAdvice = map[string]advice.Text{
	attention.NoCopies:        advice.Textf("to add a node: {form member invite --role node}"),
	attention.IngressSilent:   advice.Textf("to see where it leads: {form domain check}"),
	attention.SiteUnreachable: status.IngressRemedy,
	attention.Leaving:         advice.Textf("to finish, repeat the {form update} that has changed its hosts"),
}

func (a adviser) adviseOnApp(f attention.Finding, i api.Instance) []advice.Text {
	var text advice.Text
	switch f.Kind {
	case attention.AwaitsTakeover:
		if f.Place > 0 {
			return status.QueueRemedies(i)
		}
		return status.Remedies(a.client, i)
	case attention.StartedEmpty:
		return status.EmptyStartRemedies(i)
	case attention.NoCopies:
		text = status.CopiesRemedy(i)
	case attention.ManualTakeover:
		text = advice.Textf("any small third machine can vote: {form node add USER@HOST --witness}")
		if len(i.Spec.Operators) > 0 {
			return []advice.Text{text, advice.Textf("only its named hosts may vote, so name that one too: {form update %s --on NODE,…}", i.Name)}
		}
	case attention.NoTakeover:
		text = advice.Textf("add a node with room for it, or ship it with less MEM; to see what each node lacks: {form explain %s}", i.Name)
	case attention.NoCopyInStep, attention.CopiesMissing:
		text = adviseOnStandbys(i, *f.Protection)
	case attention.Unprotected:
		text = advice.Textf("keep real secrets out of it; to see its conditions: {form inspect %s}", i.Name)
	case attention.PlainVariables:
		return []advice.Text{
			advice.Textf("to seal them, which restarts the app: {form update %s --seal-variables}", i.Name),
			advice.Textf("members may have read the present values, so change each password among them: {form update %s --env NAME=VALUE}", i.Name),
		}
	case attention.OpenProject:
		text = status.SeparateRemedy(i)
	case attention.OutdatedBase:
		text = status.UpgradeRemedy(i)
	case attention.CertificateDue, attention.CertificateExpired:
		text = advice.Textf("bring a new one: {form domain add %s HOST --cert FILE --key FILE}", i.Name)
	case attention.Frozen:
		text = advice.Textf("stop any other program that signs with its owner's key, and sign any change, such as: {form restart %s}", i.Name)
	case attention.BackupOverdue, attention.BackupFailed, attention.BackupWaits, attention.BackupDamaged:
		text = advice.Textf("to see its backups: {form backups ls %s}", i.Name)
	case attention.BackupOnSameDisk:
		text = advice.Textf("choose a place that outlives that disk: {form backups set %s --to s3://BUCKET/PATH}", i.Name)
	case attention.JobFailed, jobsUnknown:
		text = advice.Textf("to see its runs: {form jobs %s}", i.Name)
	default:
		return status.Remedies(a.client, i)
	}
	return []advice.Text{text}
}

func adviseOnStandbys(i api.Instance, p api.Protection) advice.Text {
	if p.OverQuota {
		return edit.QuotaRemedy
	}
	if len(i.Spec.Operators) > 0 && len(p.Copies) == p.InStep { // no other host has begun a copy
		return advice.Textf("only its named hosts may keep a copy; if they all run and have room, name more hosts with {form update --on}; to list them: {form inspect %s}",
			i.Name)
	}
	return advice.Textf("unless a standby is catching up, start its node, free space there, or add a node; to list the standbys: {form inspect %s}", i.Name)
}

// adviseOnNode suggests to forget a dead node only if no replica is left there, because that replica would start empty.
func (a adviser) adviseOnNode(f attention.Finding) []advice.Text {
	n, _ := lists.Find(a.nodes, func(n api.Node) bool { return n.Key == f.Node })
	word := nodeWord(n, a.names)
	status := advice.Textf("to see its addresses and its latest events: {form node status %s}", word)
	switch f.Kind {
	case attention.StateAwaited, attention.StateLost:
		return adviseOnStateLog(f.Kind)
	case attention.NodeOlder:
		return []advice.Text{advice.Textf("to upgrade all servers: {form node upgrade}")}
	case attention.NodeTwin:
		return []advice.Text{advice.Plain(api.TwinFix), status}
	case attention.NodeLacksMemory:
		return []advice.Text{advice.Textf("add memory or a node, or stop an app; to see what each uses: {form top}"), status}
	case attention.NodeDiskFull:
		return []advice.Text{advice.Plain("free some space on its host, or repair the disk under --data"), status}
	}
	remedies := []advice.Text{advice.Plain("start formd on its host, or check the routes and firewalls"), status}
	if heir, ok := lists.Find(a.nodes, func(o api.Node) bool { return o.Name != "" && o.Name == n.Name && o.Live != "dead" }); ok {
		remedies = append(remedies,
			advice.Textf("%s has the same name; if that is this server, installed anew, instances with named hosts need that ID in {form update --on}", heir.Key))
	}
	if !a.awaited[n.Key] && n.Instances == 0 && n.Copies == 0 {
		remedies = append(remedies, advice.Textf("if it will not return: {form node forget %s}", word))
	}
	return remedies
}

// checkSelf returns the concerns about the answering node and its picture.
func (a adviser) checkSelf(self api.Self) []Concern {
	found, doctor := []Concern{}, advice.Textf("to check the node: {form doctor}")
	add := func(severity Severity, kind, words string, remedies ...advice.Text) {
		found = append(found, Concern{attention.OfNode(severity, kind, self.Node.Key, a.names, words), remediesOf(remedies...)})
	}
	if self.Alone != "" {
		add(Critical, "node-alone", " is cut off, so this picture may be out of date: "+self.Alone, doctor)
	}
	for _, warning := range self.Warnings {
		if detail, fix := api.SplitWarning(warning); fix != "" {
			add(Notice, "node-warning", " warns: "+detail, advice.Plain(fix), doctor)
		} else {
			add(Notice, "node-warning", " warns: "+detail, doctor)
		}
	}
	return found
}
