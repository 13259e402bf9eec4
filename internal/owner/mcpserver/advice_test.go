package mcpserver

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

var commands = []string{"base", "key", "member", "node", "pack", "rm", "start"}

func TestEachCommandGetsTheKitThatItNeeds(t *testing.T) {
	limited, sandbox := Agent{Kit: "A", PersonsKit: "P", Commands: commands}, Agent{Kit: "A", Sandbox: true, Commands: commands}
	for _, c := range []struct {
		agent      Agent
		text, want string
	}{
		{sandbox, "form start db", "form --config A start db"},
		{sandbox, "find it with form pack ls, and run: form rm db", "find it with form --config A pack ls, and run: form --config A rm db"},
		{sandbox, "ask for more: form member quota K", "ask for more: form member quota K"},
		{sandbox, "form node vouch n1", "form --config A node vouch n1"},
		{sandbox, "form key delegate db K", "form --config A key delegate db K"},
		{limited, "form pack history db", "form --config P pack history db"},
		{sandbox, "form keeps trying; perform rm; form --config A rm db", "form keeps trying; perform rm; form --config A rm db"},
		{limited, "form base build; form rm db", "form --config A base build; form --config P rm db"},
	} {
		if got := c.agent.addKits(c.text); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	const text = "form rm db"
	result := map[string]any{"hints": []string{text}, "reason": text, "stdout": text}
	got := textOf(sandbox.encodeResult(outcome{result: result, cut: text}, []string{text}, usererr.Errorf(api.ExitFailed, text).Hint(text)))
	if strings.Count(got, "form --config A rm db") != 6 || !strings.Contains(got, `"stdout":"`+text) {
		t.Errorf("all but the app's output should have the kit: %s", got)
	}
}

func TestARefusedAgentIsSentToThePerson(t *testing.T) {
	for err, want := range map[error]string{
		client.ExplainSignError("sign db", "db", crdt.ErrNotOwner):          "[tell the person, who can allow more by listing each scope with --may in: form mcp init --name ci]",
		api.Problemf(api.ExitNotAllowed, "no").WithHint("take another key"): "[tell the person, and use no other key for the person: take another key]",
		crdt.ErrRevokedKey: "[tell the person, who can make an agent with a new key: form mcp init --name ci-2]",
		usererr.Errorf(api.ExitNotAllowed, "no").Hint("copy the files here"): "[copy the files here]",
	} {
		if _, hints := (Agent{Name: "ci"}).explain(err); fmt.Sprint(hints) != want {
			t.Errorf("%v: got %q", err, hints)
		}
	}
}

func TestAStepThatTimesOutNamesTheArgumentAndNotTheFlag(t *testing.T) {
	if _, hints := (Agent{}).explain(stoppedBy(context.DeadlineExceeded, "the backup failed")); fmt.Sprint(hints) != "["+hintTimeout+"]" {
		t.Errorf("the hints are %q", hints)
	}
}
