package mcpserver

import (
	"cmp"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// AIAgent has what the server needs to write commands that work when the person types them.
type AIAgent struct {
	Name    string // as in form mcp init --name
	Sandbox bool
	Kit     string
	// PersonsKit is "" if form finds that kit by itself.
	PersonsKit string
}

// kitFor returns the kit that a command of form needs.
func (a AIAgent) kitFor(c advice.Command) string {
	switch {
	case c.Is("node vouch", "key delegate", "pack history"): // these act as the instances' owner
	case c.Is("pack", "base"): // the AI agent has its own store
		return a.Kit
	case c.Is("mcp", "member", "net", "node", "key"):
		return a.PersonsKit
	}
	if a.Sandbox {
		return a.Kit
	}
	return a.PersonsKit
}

// command returns a command line of form for the person.
func (a AIAgent) command(words ...string) string {
	return a.render(advice.Textf("{form %s}", words))
}

// ownCommand is command with the AI agent's kit, and so with its packs.
func (a AIAgent) ownCommand(words ...string) string {
	return advice.Textf("{form %s}", words).Render(func(advice.Command) string { return a.Kit })
}

// render gives each command in a text the kit that it needs.
func (a AIAgent) render(t advice.Text) string { return t.Render(a.kitFor) }

// quoteNode is render for a text that a node has written, or that quotes one.
func (a AIAgent) quoteNode(text string) string { return a.render(advice.FromSentence(text)) }

// explain is client.Explain for an AI agent. A refused AI agent must not look for a stronger key, as a person would.
func (a AIAgent) explain(err error) (text string, hints []string) {
	text, advised, exit := client.Explain(err)
	text, hints = a.quoteNode(text), advice.RenderAll(advised, a.kitFor)
	if at := slices.Index(hints, client.TimeoutHint); at >= 0 { // from a step of the call
		hints[at] = hintTimeout
	}
	_, byNode := errors.AsType[*api.Problem](err)
	switch {
	case exit != api.ExitNotAllowed:
	case errors.Is(err, crdt.ErrRevokedKey), client.Code(err) == codes.NotDevice:
		return text, []string{"tell the person, who can make an agent with a new key: " + a.command("mcp", "init", "--name", cmp.Or(a.Name, "agent")+"-2")}
	case errors.Is(err, edit.ErrMayNotCreate):
		return text, []string{"tell the person, who can create the instance and allow this key to deploy it, or make a sandbox with: " +
			a.command("mcp", "init", "--name", "sandbox", "--sandbox")}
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

func (a AIAgent) hintMoreRights() string {
	if a.Sandbox {
		return "tell the person, and use no other key"
	}
	return "tell the person, who can allow more by listing each scope with --may in: " + a.initCommand()
}

// initCommand returns the command that updates the AI agent's kit.
func (a AIAgent) initCommand() string {
	words := []string{"mcp", "init", "--name", cmp.Or(a.Name, "agent")}
	if a.Sandbox {
		words = append(words, "--sandbox")
	}
	return a.command(words...)
}

// introduce starts a question. It tells whose instance is meant, because a sandbox may use the person's names.
func (a AIAgent) introduce(question string) string {
	where := "your instances"
	if a.Sandbox {
		where = "its sandbox"
	}
	return "Agent " + a.Name + " wants a change in " + where + ". " + question
}
