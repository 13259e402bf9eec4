package mcpserver

import (
	"cmp"
	"errors"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
)

// Agent has what the server needs to write commands that work when the person types them.
type Agent struct {
	Name    string // as in form mcp init --name
	Sandbox bool
	Kit     string
	// PersonsKit is "" if form finds that kit by itself.
	PersonsKit string
	// Commands are the words that may follow "form".
	Commands []string
}

// kitFor returns the kit that a command of form needs.
func (a Agent) kitFor(command, subcommand string) string {
	switch {
	case subcommand == "vouch", subcommand == "delegate", subcommand == "history": // these act as the instances' owner
	case command == "pack", command == "base": // the agent has its own store
		return a.Kit
	case slices.Contains([]string{"mcp", "member", "net", "node", "key"}, command):
		return a.PersonsKit
	}
	if a.Sandbox {
		return a.Kit
	}
	return a.PersonsKit
}

// command returns a command line of form for the person. It needs at least two words.
func (a Agent) command(words ...string) string {
	return phrase.FormWith(a.kitFor(words[0], words[1])) + " " + phrase.CommandLine(slices.Clone(words)...)
}

// ownCommand is command with the agent's kit, and so with its packs.
func (a Agent) ownCommand(words ...string) string {
	return phrase.FormWith(a.Kit) + " " + phrase.CommandLine(slices.Clone(words)...)
}

// addKits gives each command of form in a text the kit that it needs.
func (a Agent) addKits(text string) string { return phrase.WithKits(text, a.Commands, a.kitFor) }

// adviceFields are the fields of a result whose texts may name commands. An app's output is in none of them.
var adviceFields = []string{"error", "hints", "notes", "reason", "undone"}

// addKitsIn applies addKits to the adviceFields in decoded JSON. field is the one that v belongs to.
func (a Agent) addKitsIn(v any, field string) any {
	switch v := v.(type) {
	case string:
		if slices.Contains(adviceFields, field) {
			return a.addKits(v)
		}
	case []any:
		for n, item := range v {
			v[n] = a.addKitsIn(item, field)
		}
	case map[string]any:
		for k, item := range v { // any order: each is changed alone
			v[k] = a.addKitsIn(item, k)
		}
	}
	return v
}

// explain is client.Explain for an agent. A refused agent must not look for a stronger key, as a person would.
func (a Agent) explain(err error) (text string, hints []string) {
	text, hints, exit := client.Explain(err)
	if at := slices.Index(hints, client.TimeoutHint); at >= 0 { // from a step of the call
		hints = slices.Replace(slices.Clone(hints), at, at+1, hintTimeout)
	}
	_, byNode := errors.AsType[*api.Problem](err)
	switch {
	case exit != api.ExitNotAllowed:
	case errors.Is(err, crdt.ErrRevokedKey), client.Code(err) == codes.NotDevice:
		return text, []string{"tell the person, who can make an agent with a new key: " + a.command("mcp", "init", "--name", cmp.Or(a.Name, "agent")+"-2")}
	case errors.Is(err, edit.ErrMayNotCreate):
		return text, []string{"tell the person, who can create the instance and allow this key to deploy it, or make a sandbox with: " + a.command("mcp", "init", "--name", "sandbox", "--sandbox")}
	case errors.Is(err, crdt.ErrNotOwner), errors.Is(err, stmt.ErrAuthority):
		return text, []string{a.hintMoreRights()}
	case byNode:
		forAgent := []string{"tell the person, and use no other key"}
		for _, hint := range hints {
			forAgent = append(forAgent, "for the person: "+hint)
		}
		return text, forAgent
	}
	return text, hints
}

func (a Agent) hintMoreRights() string {
	if a.Sandbox {
		return "tell the person, and use no other key"
	}
	return "tell the person, who can allow more by listing each scope with --may in: " + a.initCommand()
}

// initCommand returns the command that updates the agent's kit.
func (a Agent) initCommand() string {
	words := []string{"mcp", "init", "--name", cmp.Or(a.Name, "agent")}
	if a.Sandbox {
		words = append(words, "--sandbox")
	}
	return a.command(words...)
}

// introduce starts a question. It tells whose instance is meant, because a sandbox may use the person's names.
func (a Agent) introduce(question string) string {
	where := "your instances"
	if a.Sandbox {
		where = "its sandbox"
	}
	return "Agent " + a.Name + " wants a change in " + where + ". " + question
}
