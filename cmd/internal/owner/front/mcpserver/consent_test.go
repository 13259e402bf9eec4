package mcpserver

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
)

// agreed is the error of a proposal that gets past the consent, because the test's server reaches no swarm.
const agreed = "code unreachable"

// connect returns a client of a server with the further tool "risky", which always makes a proposal.
func connect(t *testing.T, protocol string, options *mcp.ClientOptions, prepare ...func(*Server)) *mcp.ClientSession {
	var cfg client.Config
	cfg.Route.Socket = t.TempDir() + "/none"
	swarm := client.NewRedialer(cfg)
	s := New(Config{Swarm: swarm, Rights: client.OwnersRights})
	newTool(s, "risky", destroys, nil, "", func(_ context.Context, _ instanceInput) (outcome, error) {
		return outcome{proposal: &proposal{question: "Really?", command: "form rm web"}}, nil
	}).add()
	for _, f := range prepare {
		f(s)
	}
	servers, clients := mcp.NewInMemoryTransports()
	ended := make(chan error)
	go func() { ended <- s.Run(context.Background(), servers) }()
	session, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, options).Connect(t.Context(), clients, &mcp.ClientSessionOptions{ProtocolVersion: protocol})
	must(t, err)
	t.Cleanup(func() {
		must(t, session.Close())
		must(t, <-ended)
		swarm.Close()
	})
	return session
}

func expectText(t *testing.T, session *mcp.ClientSession, call mcp.CallToolParams, want string) {
	t.Helper()
	res, err := session.CallTool(t.Context(), &call)
	must(t, err)
	if len(res.Content) == 0 || !strings.Contains(textOf(res), want) {
		t.Errorf("%+v: want %q, got %+v", call, want, res.StructuredContent)
	}
}

var (
	riskyCall = mcp.CallToolParams{Name: "risky", Arguments: map[string]any{"instance": "web"}}
	ticked    = &mcp.ElicitResult{Action: "accept", Content: map[string]any{consentField: true}}
)

func TestOnlyATickedBoxIsConsent(t *testing.T) {
	for _, protocol := range mcp.SupportedProtocolVersions() {
		t.Run(protocol, func(t *testing.T) {
			for answer, want := range map[*mcp.ElicitResult]string{
				ticked: agreed, {Action: "accept"}: "has not agreed", {Action: "accept", Content: map[string]any{consentField: false}}: "has not agreed",
				{Action: "decline", Content: ticked.Content}: "has not agreed", {Action: "cancel"}: "has not agreed",
				{Action: "accept", Content: map[string]any{}}: "has not agreed",
			} {
				session := connect(t, protocol, &mcp.ClientOptions{
					ElicitationHandler: func(context.Context, *mcp.ElicitRequest) (*mcp.ElicitResult, error) { return answer, nil },
				})
				expectText(t, session, riskyCall, want)
			}
			expectText(t, connect(t, protocol, nil), riskyCall, "the person can run: form rm web")
		})
	}
}

func TestAnAnswerFindsACallWithAnOptionalArgument(t *testing.T) {
	session := connect(t, "", &mcp.ClientOptions{
		ElicitationHandler: func(context.Context, *mcp.ElicitRequest) (*mcp.ElicitResult, error) { return ticked, nil },
	}, func(s *Server) {
		newTool(s, "release", destroys, nil, "", func(context.Context, rollbackInput) (outcome, error) {
			return outcome{proposal: &proposal{question: "Really?", command: "form rollback web"}}, nil
		}).add()
	})
	expectText(t, session, mcp.CallToolParams{Name: "release", Arguments: map[string]any{"instance": "web", "wait": true}}, agreed)
}

func TestAnAnswerWorksOnceAndForItsOwnCall(t *testing.T) {
	session := connect(t, "", &mcp.ClientOptions{
		MultiRoundTrip:     &mcp.MultiRoundTripOptions{Disabled: true},
		ElicitationHandler: func(context.Context, *mcp.ElicitRequest) (*mcp.ElicitResult, error) { return ticked, nil },
	})
	ask := func() mcp.CallToolParams {
		call := riskyCall
		call.InputResponses = mcp.InputResponseMap{consentField: ticked} // without a question, this is no consent
		res, err := session.CallTool(t.Context(), &call)
		must(t, err)
		if !res.NeedsInput() {
			t.Fatalf("no question: %+v", res.StructuredContent)
		}
		call.RequestState = res.RequestState
		return call
	}
	const refused = "no open question"
	call := ask()
	expectText(t, session, call, agreed)
	expectText(t, session, call, refused)
	call = ask()
	call.Arguments = map[string]any{"instance": "db"}
	expectText(t, session, call, refused)
	call = ask()
	call.Name = "delete"
	expectText(t, session, call, refused)

	var q questions
	now := time.Now()
	state, _ := q.add(openQuestion{asked: now})
	if _, ok := q.take(state, "", now.Add(questionLifetime+time.Second)); ok {
		t.Error("an expired question was answered")
	}
}

func TestToolsHaveHintsAndCheckTheirInput(t *testing.T) {
	session := connect(t, "", nil)
	list, err := session.ListTools(t.Context(), nil)
	must(t, err)
	var reading, destroying []string
	for _, tool := range list.Tools {
		if tool.Annotations.ReadOnlyHint {
			reading = append(reading, tool.Name)
		}
		if *tool.Annotations.DestructiveHint {
			destroying = append(destroying, tool.Name)
		}
	}
	got := strings.Join(reading, " ") + "; " + strings.Join(destroying, " ")
	if want := "events explain history list logs status usage validate; checkpoint delete exec risky rollback scale ship"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for tool, args := range map[string]map[string]any{
		"scale": {"instance": "web", "replicas": 0}, "delete": {"instance": "web", consentField: true}, "list": {"skip": -1},
		"checkpoint": {"instance": "web", "action": "delete"}, "exec": {"instance": "web"},
	} {
		expectText(t, session, mcp.CallToolParams{Name: tool, Arguments: args}, "code invalid-input")
	}
}
