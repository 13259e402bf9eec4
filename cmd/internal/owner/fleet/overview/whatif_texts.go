package overview

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/lists"
)

// narrator words the lines of an Outcome.
type narrator struct {
	dying    string // the node's name
	isDead   bool   // the node is dead already
	names    crdt.NodeNames
	commands commands
}

// beforeDeath begins a remedy that should not wait for the node's death.
func (n narrator) beforeDeath() string {
	if n.isDead {
		return ""
	}
	return "before that happens, "
}

func newFate(i api.Instance) Fate {
	return Fate{Severity: Notice, App: i.ID, Name: i.Name, Remedies: []Remedy{}}
}

func (f Fate) compare(o Fate) int {
	return cmp.Or(attention.Compare(f.Severity, o.Severity), strings.Compare(f.Name, o.Name))
}

// Fates returns the common part of all lines: the network, replicas, copies, voters and sites.
func (o Outcome) Fates() (all []Fate) {
	for _, n := range o.Network {
		all = append(all, n.Fate)
	}
	for _, r := range o.Replicas {
		all = append(all, r.Fate)
	}
	for _, c := range o.Copies {
		all = append(all, c.Fate)
	}
	for _, v := range o.Voters {
		all = append(all, v.Fate)
	}
	for _, s := range o.Sites {
		all = append(all, s.Fate)
	}
	return all
}

func (n narrator) describeRootKey(forecast explain.Forecast) []NetworkFate {
	f := NetworkFate{Severity: Notice, Name: n.dying, Remedies: []Remedy{}, Kind: KindRootKey}
	switch others := forecast.RootKeyNodes; {
	case forecast.HasRootKey && len(others) > 0:
		f.Text = fmt.Sprintf("%s has the network's root key, and %s reports that it has the key too", n.dying, n.names.Show(others[0]))
	case forecast.HasRootKey:
		f.Severity, f.Text = Warning, n.dying+" has the network's root key; without a copy of it, nobody could admit or remove nodes and owners"
		f.Remedies = remediesOf(advice.Plain(n.beforeDeath() + "copy root.key from its data folder to a safe place"))
	default:
		return []NetworkFate{}
	}
	return []NetworkFate{f}
}

func (n narrator) describeReplica(i api.Instance, r explain.ReplicaForecast) ReplicaFate {
	f := ReplicaFate{Fate: newFate(i), Slot: r.Slot, Verdict: r.Verdict, To: r.To, WithData: r.WithData, Loss: r.Loss, LacksSecrets: r.LacksSecrets}
	if !r.To.IsZero() {
		f.ToName = n.names.Show(r.To)
	}
	name, loss := attention.ReplicaName(i, r.Slot), world.ReplicaCopies{Loss: r.Loss, LossSince: r.LossSince, UnsyncedSeconds: r.UnsyncedSeconds}.DescribeLoss()
	restart := advice.Plain("start " + n.dying + " again")
	protect := []Remedy{}
	if !n.isDead {
		restart, protect = advice.Textf("if that happens, %s", restart), n.commands.remedies(i, protectData)
	}
	switch {
	case r.Verdict == explain.Restarts && r.WithData:
		f.Text = fmt.Sprintf("%s would restart on %s with its data, and lose %s", name, f.ToName, loss)
		if r.Loss != world.LossNothing {
			f.Severity = Warning
		}
	case r.Verdict == explain.Restarts:
		f.Text = fmt.Sprintf("%s would restart on %s with an empty disk", name, f.ToName)
	case r.Verdict == explain.NeedsOwner:
		f.Severity, f.Text = Critical, fmt.Sprintf("%s would wait for its owner's order; %s could then take it over with its data, and lose %s", name, f.ToName, loss)
		f.Remedies = n.commands.one(i, func(i api.Instance) advice.Text { return status.TakeoverRemedy(i, r.Slot, r.NeedsAcceptLoss) })
	case r.Verdict == explain.StaysOff:
		f.Text = fmt.Sprintf("%s is stopped, and would lose %s if %s never returned", name, loss, n.dying)
		if appinfo.LacksCopies(i) {
			f.Severity, f.Remedies = Warning, protect
			if n.isDead {
				f.Remedies = remediesOf(restart)
			}
		}
	case r.Obstacle == explain.OnlyCopy:
		f.Severity, f.Text = Critical, fmt.Sprintf("%s would wait, and lose %s if %s never returned: %s", name, loss, n.dying, r.Why)
		f.Remedies = append(remediesOf(restart), protect...)
	default:
		f.Severity, f.Text, f.Remedies = Critical, fmt.Sprintf("%s would wait: %s", name, r.Why), remediesOf(restart)
		if r.Obstacle == explain.NoRoom {
			f.Remedies = append(f.Remedies, n.commands.one(i, func(i api.Instance) advice.Text {
				return advice.Textf("or make room on a node that may run it; %s", status.RoomRemedy(i))
			})...)
		}
		if ready, _ := appinfo.Readiness(i); r.Obstacle == explain.NoRoom && ready > 1 && !i.HasCopies() { // the others go on serving
			f.Severity = Warning
		}
	}
	if r.LacksSecrets && r.Verdict != explain.StaysOff && r.Obstacle != explain.OnlyCopy {
		if r.Obstacle != explain.NoSecrets {
			f.Text += "; no other node has its secrets"
		}
		f.Remedies = append(f.Remedies, n.commands.one(i, func(i api.Instance) advice.Text {
			return advice.Textf("once another node has claimed it, send the secrets: {form secret sync %s}", i.Name)
		})...)
	}
	if r.LacksPack && (r.Verdict == explain.Restarts || r.Obstacle == explain.NoSecrets) {
		f.Severity, f.Text = Critical, f.Text+"; no other node reports that it has the pack"
		f.Remedies = append(f.Remedies, n.commands.one(i, func(i api.Instance) advice.Text { return packs.ResendRemedy(i.Name, i.Pack) })...)
	}
	if r.Verdict == explain.Restarts && i.Confidential {
		f.Remedies = append(f.Remedies, n.commands.one(i, keyholder.KeyRemedy)...)
	}
	return f
}

// protectData returns what only helps while the node lives.
func protectData(i api.Instance) []advice.Text {
	out := []advice.Text{advice.Textf("before that happens, save its data: {form backups create %s}", i.Name)}
	if !i.HasCopies() {
		out = append(out, status.CopiesRemedy(i))
	}
	return out
}

func (n narrator) describeCopy(i api.Instance, c explain.CopyForecast) CopyFate {
	if c.HolderAbsent {
		return n.describeCopyWithoutHolder(i, c)
	}
	f := CopyFate{Fate: newFate(i), Slot: c.Slot, To: c.To, Left: c.InStep + 1, Automatic: c.Automatic}
	f.Text = fmt.Sprintf("%s would keep %d of %d copies in step", attention.ReplicaName(i, c.Slot), f.Left, max(f.Left, c.Wanted+1))
	if c.WritesWait {
		f.Text += ", so its writes would wait"
	}
	f.Text += fmt.Sprintf("; if %s died too, ", n.names.Show(c.Holder))
	switch {
	case c.Automatic:
		f.Text += "a standby would take over by itself"
	case c.InStep > 0:
		f.Severity, f.Text = Warning, f.Text+"no standby would take over by itself"
	case c.WritesWait:
		f.Severity, f.Text = Critical, f.Text+"no standby could take over"
	default:
		f.Severity, f.Text = Warning, f.Text+"no standby could take over with all its data"
	}
	if c.To.IsZero() {
		f.Text += "; no other node could get a new copy"
		f.Remedies = n.commands.one(i, status.RoomRemedy)
		return f
	}
	when := "after " + plan.FormatDuration(plan.ReplaceAfter)
	f.ToName = n.names.Show(c.To)
	if c.AtOnce {
		when = "at once"
	}
	f.Text += fmt.Sprintf("; %s would get a new copy %s", f.ToName, when)
	return f
}

func (n narrator) describeCopyWithoutHolder(i api.Instance, c explain.CopyForecast) CopyFate {
	f := CopyFate{Fate: newFate(i), Slot: c.Slot, Left: c.InStep, Automatic: c.Automatic, isLast: c.IsLast}
	name, holder := attention.ReplicaName(i, c.Slot), n.names.Show(c.Holder)
	f.Severity, f.Remedies = Critical, remediesOf(advice.Plain(n.beforeDeath()+"start "+holder+" again"))
	f.Text = fmt.Sprintf("%s would keep %d of %d copies in step, because its holder %s does not answer", name, f.Left, max(f.Left, c.Wanted+1), holder)
	switch {
	case c.IsLast:
		f.Text = fmt.Sprintf("%s would lose its last reachable copy, because its holder %s does not answer; if neither node returned, it would lose all its data",
			name, holder)
	case c.Automatic:
		f.Severity, f.Text = Warning, f.Text+"; a standby would take over by itself"
	default:
		f.Text += "; no standby would take over by itself"
	}
	return f
}

func (n narrator) describeVoters(i api.Instance, v explain.VoterForecast) VoterFate {
	f := VoterFate{Fate: newFate(i), Slot: v.Slot, Voters: v.Voters, Left: v.Left, Majority: v.Majority}
	name, effect := i.Name, "none of its replicas could run"
	if v.Slot >= 0 {
		name, effect = "the copies of "+attention.ReplicaName(i, v.Slot), "its standbys could not change, and its writes might wait for its owner"
	}
	f.Text = fmt.Sprintf("%s would keep %d of %d voters, a majority", name, v.Left, v.Voters)
	if v.Majority {
		return f
	}
	f.Severity, f.Text = Critical, fmt.Sprintf("%s would keep only %d of %d voters, so %s", name, v.Left, v.Voters, effect)
	f.Remedies = n.commands.one(i, func(i api.Instance) advice.Text {
		if v.Slot >= 0 {
			return status.TakeoverRemedy(i, v.Slot, false)
		}
		return advice.Textf("to choose other voters: {form update %s --voters auto}", i.Name)
	})
	return f
}

func (n narrator) describeSite(i api.Instance, url string, left int) SiteFate {
	f := SiteFate{Fate: newFate(i), URL: url, Left: left}
	if left == 0 {
		f.Severity, f.Text = Critical, fmt.Sprintf("%s would lose the only ingress of %s", i.Name, url)
		f.Remedies = remediesOf(advice.Plain("run formd with --ingress on another node, and add its address to DNS"))
		return f
	}
	f.Text = fmt.Sprintf("%s would keep %d of the ingress nodes of %s", i.Name, left, url)
	f.Remedies = remediesOf(advice.Plain("remove the address of " + n.dying + " from DNS"))
	return f
}

func summarize(o Outcome) string {
	var parts []string
	add := func(n int, noun, words string) {
		if n > 0 {
			parts = append(parts, phrase.Count(n, noun)+" "+words)
		}
	}
	verdicts := map[explain.Verdict]int{}
	for _, r := range o.Replicas {
		verdicts[r.Verdict]++
	}
	lastCopies := lists.Count(o.Copies, func(c CopyFate) bool { return c.isLast })
	majorities := lists.Count(o.Voters, func(v VoterFate) bool { return !v.Majority })
	sites := lists.Count(o.Sites, func(s SiteFate) bool { return s.Left == 0 })
	add(verdicts[explain.Restarts], "replica", "would restart on other nodes")
	add(verdicts[explain.NeedsOwner], "replica", "would need a takeover by the owner")
	add(verdicts[explain.Waits], "replica", "would wait")
	add(verdicts[explain.StaysOff], "stopped replica", "would stay off")
	add(lastCopies, "replica", "would lose the last reachable copy")
	add(len(o.Copies)-lastCopies, "replica", "would lose a copy")
	add(majorities, "group", "of voters would lose the majority")
	add(sites, "URL", "would stop working")
	if len(parts) == 0 {
		parts = []string{"none of the apps that form ls shows would stop or lose data"}
	}
	text := fmt.Sprintf("if %s died, %s", o.Name, strings.Join(parts, ", "))
	for _, f := range o.Network {
		switch {
		case f.Kind == KindOtherOwners:
			text += "; apps of other owners would be affected"
		case f.Severity == Warning:
			text += "; no other node reports that it has the root key"
		}
	}
	return text
}

// othersTally counts the parts of a forecast that concern the apps of other owners.
type othersTally struct{ restart, wait, loseData, stayOff, loseCopy, loseLastCopy, loseMajority int }

func (t *othersTally) addReplica(r explain.ReplicaForecast) {
	switch {
	case r.Obstacle == explain.OnlyCopy:
		t.loseData++
	case r.Verdict == explain.Restarts:
		t.restart++
	case r.Verdict == explain.StaysOff:
		t.stayOff++
	default:
		t.wait++
	}
}

func (t *othersTally) addCopy(c explain.CopyForecast) {
	if c.IsLast {
		t.loseLastCopy++
	} else {
		t.loseCopy++
	}
}

// describeOthers returns one line for all of them, or none. word names the dying node in a command.
func (n narrator) describeOthers(t othersTally, word string) []NetworkFate {
	f := NetworkFate{Severity: Notice, Name: n.dying, Kind: KindOtherOwners}
	var parts []string
	add := func(severity Severity, count int, noun, words string) {
		if count == 0 {
			return
		}
		parts = append(parts, phrase.Count(count, noun)+" "+words)
		if attention.Compare(severity, f.Severity) < 0 {
			f.Severity = severity
		}
	}
	add(Critical, t.loseData, "replica", "would wait, and lose all data if "+n.dying+" never returned")
	add(Critical, t.loseLastCopy, "replica", "would lose the last reachable copy")
	add(Critical, t.wait, "replica", "would wait")
	add(Critical, t.loseMajority, "group", "of voters would lose the majority")
	add(Warning, t.loseCopy, "replica", "would lose a copy")
	add(Warning, t.stayOff, "stopped replica", "would stay off, and might lose data")
	add(Notice, t.restart, "replica", "would restart on other nodes")
	if len(parts) == 0 {
		return nil
	}
	f.Text = fmt.Sprintf("%s also serves other owners: %s", n.dying, strings.Join(parts, "; "))
	f.Remedies = remediesOf(advice.Textf("to list their apps too: {form node status %s --what-if --all}", word))
	return []NetworkFate{f}
}
