package mcpserver

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
)

func TestEachCommandGetsTheKitThatItNeeds(t *testing.T) {
	limited, sandbox := AIAgent{Kit: "A", PersonsKit: "P"}, AIAgent{Kit: "A", Sandbox: true}
	for _, c := range []struct {
		agent AIAgent
		text  advice.Text
		want  string
	}{
		{sandbox, advice.Textf("{form start db}"), "form --config A start db"},
		{sandbox, advice.Textf("find it with {form pack ls}, and run: {form rm db}"), "find it with form --config A pack ls, and run: form --config A rm db"},
		{sandbox, advice.Textf("ask for more: {form member quota K}"), "ask for more: form member quota K"},
		{sandbox, advice.Textf("{form node vouch n1}"), "form --config A node vouch n1"},
		{sandbox, advice.Textf("{form key delegate db K}"), "form --config A key delegate db K"},
		{limited, advice.Textf("{form pack history db}"), "form --config P pack history db"},
		{sandbox, advice.Textf("form keeps trying; perform rm; form --config A rm db"), "form keeps trying; perform rm; form --config A rm db"},
		{limited, advice.Textf("{form base build}; {form rm db}"), "form --config A base build; form --config P rm db"},
	} {
		if got := c.agent.render(c.text); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	const text = "form rm db"
	got := textOf(sandbox.encodeResult(outcome{result: map[string]any{"stdout": text}}, nil, usererr.Errorf(api.ExitFailed, "no").Hint("%s, {form rm db}", text)))
	if !strings.Contains(got, text+", form --config A rm db") || !strings.Contains(got, `"stdout":"`+text) {
		t.Errorf("only the marked command should have the kit: %s", got)
	}
	if got := sandbox.summarise(api.Instance{Reason: "to start it: form start db"}).Reason; got != "to start it: form --config A start db" {
		t.Errorf("a node's command would act on another owner's instance: %s", got)
	}
}

func TestARefusedAgentIsSentToThePerson(t *testing.T) {
	for err, want := range map[error]string{
		client.ExplainSignError("sign db", "db", crdt.ErrNotOwner):          "[tell the person, who can allow more by listing each scope with --may in: form mcp init --name ci]",
		api.Problemf(api.ExitNotAllowed, "no").WithHint("take another key"): "[tell the person, and use no other key for the person: take another key]",
		crdt.ErrRevokedKey: "[tell the person, who can make an agent with a new key: form mcp init --name ci-2]",
		usererr.Errorf(api.ExitNotAllowed, "no").Hint("copy the files here"): "[copy the files here]",
	} {
		if _, hints := (AIAgent{Name: "ci"}).explain(err); fmt.Sprint(hints) != want {
			t.Errorf("%v: got %q", err, hints)
		}
	}
}

func TestAStepThatTimesOutNamesTheArgumentAndNotTheFlag(t *testing.T) {
	if _, hints := (AIAgent{}).explain(stoppedBy(context.DeadlineExceeded, "the backup failed")); fmt.Sprint(hints) != "["+hintTimeout+"]" {
		t.Errorf("the hints are %q", hints)
	}
}
