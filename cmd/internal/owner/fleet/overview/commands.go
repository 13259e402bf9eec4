package overview

import (
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Remedy is a next step, as --json and the console show it. Its Command works when typed.
type Remedy struct {
	advice.Shown
	Advice advice.Text `json:"-"`
}

func (r Remedy) String() string { return r.Advice.String() }

// remediesOf leaves a command in its sentence if the user must first fill in a word, such as NODE.
func remediesOf(list ...advice.Text) []Remedy {
	out := make([]Remedy, len(list))
	for n, t := range list {
		out[n] = (Remedy{t.Show(), t})
		if slices.ContainsFunc(t.FinalCommand(), isPlaceholder) {
			out[n].Shown = advice.Shown{Text: t.String()}
		}
	}
	return out
}

func isPlaceholder(word string) bool { return word == "NODE" || word == "FILE" }

// commands keeps the commands of remedies fit for typing. Names come from a node, which may lie, and two apps may
// have the same one.
type commands struct {
	uses    map[string]int // of each name
	keyless bool
	caller  *stmt.Key // needed only if the list has the apps of other owners too
}

func newCommands(list []api.Instance, keyless bool) commands {
	c := commands{uses: make(map[string]int, len(list)), keyless: keyless}
	for _, i := range list {
		c.uses[i.Name]++
	}
	return c
}

// remedies calls find with an instance whose Name is a safe word for it in a command.
func (c commands) remedies(i api.Instance, find func(api.Instance) []advice.Text) []Remedy {
	byName := stmt.IsLabel(i.Name) && c.uses[i.Name] <= 1
	if !byName {
		if _, err := appspec.ParseDocID(i.ID); err != nil {
			return []Remedy{}
		}
		i.Name = i.ID
	}
	out := remediesOf(find(i)...)
	if _, err := cid.Decode(i.Pack); err != nil || !byName { // form ship would create an instance with the ID as its name
		out = slices.DeleteFunc(out, func(r Remedy) bool { return r.Advice.FinalCommand().Is("ship") })
	}
	isForeign := c.keyless || c.caller != nil && *c.caller != i.Owner
	for n, r := range out {
		// The caller's kit does not fit another owner's command, so that becomes prose.
		if isForeign && r.Command != "" && !r.Advice.FinalCommand().Is("explain", "inspect", "node", "member ls", "member invite") {
			out[n] = remediesOf(advice.Plain("for its owner: " + r.String()))[0]
		}
	}
	return out
}

// one is remedies for a single remedy.
func (c commands) one(i api.Instance, find func(api.Instance) advice.Text) []Remedy {
	return c.remedies(i, func(i api.Instance) []advice.Text { return []advice.Text{find(i)} })
}

// nodeWord returns a word that names only this node in a command.
func nodeWord(n api.Node, names crdt.NodeNames) string {
	if names.Show(n.Key) == n.Name {
		return n.Name
	}
	return n.Key.String()
}
