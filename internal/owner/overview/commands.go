package overview

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Remedy is a next step.
type Remedy = client.Remedy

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
func (c commands) remedies(i api.Instance, find func(api.Instance) []Remedy) []Remedy {
	byName := stmt.IsLabel(i.Name) && c.uses[i.Name] <= 1
	if !byName {
		if _, err := crdt.ParseDocID(i.ID); err != nil {
			return []Remedy{}
		}
		i.Name = i.ID
	}
	out := append([]Remedy{}, find(i)...)
	if _, err := cid.Decode(i.Pack); err != nil || !byName { // form ship would create an instance with the ID as its name
		out = slices.DeleteFunc(out, func(r Remedy) bool { return strings.HasPrefix(r.Command, "form ship ") })
	}
	isForeign := c.keyless || c.caller != nil && *c.caller != i.Owner
	for n, r := range out {
		if isForeign && r.Command != "" && !needsNoKey(r.Command) {
			out[n] = Remedy{Text: forOwner + r.String()}
		}
	}
	return out
}

const forOwner = "for its owner: "

// IsForAnotherOwner reports whether a remedy needs another key than the caller's.
func IsForAnotherOwner(r Remedy) bool { return strings.HasPrefix(r.Text, forOwner) }

// one is remedies for a single remedy.
func (c commands) one(i api.Instance, find func(api.Instance) Remedy) []Remedy {
	return c.remedies(i, func(i api.Instance) []Remedy { return []Remedy{find(i)} })
}

func needsNoKey(command string) bool {
	return slices.ContainsFunc([]string{"form explain ", "form inspect ", "form node ", "form member ls", "form member invite"},
		func(verb string) bool { return strings.HasPrefix(command, verb) })
}

// wholeVM returns the instance that a compose service runs in.
func wholeVM(i api.Instance) api.Instance {
	i.Name, i.Service, i.RunsIn = cmp.Or(i.RunsIn, i.Name), "", ""
	return i
}

// nodeWord returns a word that names only this node in a command.
func nodeWord(n api.Node, names crdt.NodeNames) string {
	if names.Show(n.Key) == n.Name {
		return n.Name
	}
	return n.Key.String()
}
