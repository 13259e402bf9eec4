//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/shlex"
	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

// mcpAgent is the SDK's client, connected to a real form mcp.
type mcpAgent struct {
	t       *testing.T
	session *mcp.ClientSession
	person  user
	kit     string
	agrees  atomic.Bool // the person's next answers

	progress, listChanges atomic.Int32
	mu                    sync.Mutex
	questions             []string
	whileAsked            []string // a command that the person runs before the next answer
}

type mcpArgs = map[string]any

type mcpAnswer struct {
	Code      codes.Code
	Cut       string
	Untrusted struct {
		Result       json.RawMessage
		Error        string
		Hints, Notes []string
		WayBack      []string `json:"way_back"`
	}
	text, question string
}

// newestMCP makes the client choose its newest protocol, and unableMCP also leaves it unable to ask.
const newestMCP, unableMCP = "", "unable"

// startMCPAgent starts the server of a printed configuration in the folder "project". The server inherits the
// person's whole environment, with the node's socket and the owner's key.
func startMCPAgent(t *testing.T, person user, config, protocol string) *mcpAgent {
	t.Helper()
	var printed struct {
		MCPServers map[string]struct {
			Command string
			Args    []string
		}
	}
	must(t, json.Unmarshal([]byte(config), &printed))
	if len(printed.MCPServers) != 1 {
		t.Fatalf("the configuration should have one server: %s", config)
	}
	a := &mcpAgent{t: t, person: person}
	options := &mcp.ClientOptions{
		ProgressNotificationHandler: func(context.Context, *mcp.ProgressNotificationClientRequest) { a.progress.Add(1) },
		ToolListChangedHandler:      func(context.Context, *mcp.ToolListChangedRequest) { a.listChanges.Add(1) },
		ElicitationHandler: func(_ context.Context, r *mcp.ElicitRequest) (*mcp.ElicitResult, error) {
			a.mu.Lock()
			defer a.mu.Unlock()
			if a.whileAsked != nil {
				if _, talk, code := person.run(a.whileAsked...); code != 0 {
					t.Errorf("form %v: %s", a.whileAsked, talk)
				}
				a.whileAsked = nil
			}
			if a.questions = append(a.questions, r.Params.Message); !a.agrees.Load() {
				return &mcp.ElicitResult{Action: "decline"}, nil
			}
			return &mcp.ElicitResult{Action: "accept", Content: mcpArgs{"agree": true}}, nil
		},
	}
	if protocol == unableMCP {
		protocol, options.ElicitationHandler = newestMCP, nil
	}
	for _, s := range printed.MCPServers {
		a.kit = s.Args[slices.Index(s.Args, "--config")+1]
		cmd := person.command(context.Background(), append([]string{s.Command}, s.Args...)...)
		cmd.Dir, cmd.Stderr = filepath.Join(person.f.dir, "project"), os.Stderr
		cmd.Env = append(cmd.Env, "FORM_KEY_FILE="+filepath.Join(person.home, ".config/form/key.age"))
		var err error
		a.session, err = mcp.NewClient(&mcp.Implementation{Name: "test"}, options).Connect(t.Context(), &mcp.CommandTransport{Command: cmd}, &mcp.ClientSessionOptions{ProtocolVersion: protocol})
		must(t, err)
	}
	t.Cleanup(func() {
		if err := a.session.Close(); err != nil {
			t.Errorf("form mcp should exit with 0 when its input ends: %v", err)
		}
	})
	return a
}

func (a *mcpAgent) tools() string {
	a.t.Helper()
	list, err := a.session.ListTools(a.t.Context(), nil)
	must(a.t, err)
	var names []string
	for _, tool := range list.Tools {
		names = append(names, tool.Name)
	}
	return strings.Join(names, " ")
}

func (a *mcpAgent) expectTools(want string) {
	a.t.Helper()
	if got := a.tools(); got != want {
		a.t.Fatalf("tools: got %q, want %q", got, want)
	}
}

// call fails the test unless the tool ends with this code, which is "" for success, and its text has each
// of want.
func (a *mcpAgent) call(tool string, args mcpArgs, code codes.Code, want ...string) (answer mcpAnswer) {
	a.t.Helper()
	params := &mcp.CallToolParams{Name: tool, Arguments: args}
	params.SetProgressToken(tool)
	res, err := a.session.CallTool(a.t.Context(), params)
	must(a.t, err)
	must(a.t, json.Unmarshal(imagetest.Must(json.Marshal(res.StructuredContent)), &answer))
	answer.text = res.Content[0].(*mcp.TextContent).Text
	if answer.Code != code || res.IsError != (code != "") || slices.ContainsFunc(want, func(w string) bool { return !strings.Contains(answer.text, w) }) {
		a.t.Fatalf("%s %v: want code %q and %q, got:\n%s", tool, args, code, want, answer.text)
	}
	return answer
}

// callAndAnswer is call for a tool that must ask the person once.
func (a *mcpAgent) callAndAnswer(agree bool, tool string, args mcpArgs, code codes.Code, want ...string) mcpAnswer {
	a.t.Helper()
	a.expectQuestions(0)
	a.agrees.Store(agree)
	defer a.agrees.Store(false)
	answer := a.call(tool, args, code, want...)
	answer.question = a.expectQuestions(1)[0]
	return answer
}

// expectAsked fails the test unless the person's question has each of want.
func (a *mcpAgent) expectAsked(answer mcpAnswer, want ...string) {
	a.t.Helper()
	if slices.ContainsFunc(want, func(w string) bool { return !strings.Contains(answer.question, w) }) {
		a.t.Errorf("want %q in the question: %s", want, answer.question)
	}
}

// expectQuestions checks how often the person was asked since the last check.
func (a *mcpAgent) expectQuestions(n int) (asked []string) {
	a.t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.questions) != n {
		a.t.Fatalf("want %d questions, got %q", n, a.questions)
	}
	for _, q := range a.questions {
		a.t.Logf("the person is asked: %s", q)
	}
	asked, a.questions = a.questions, nil
	return asked
}

// goBack types the commands that a result names as the way back.
func (a *mcpAgent) goBack(answer mcpAnswer) {
	a.t.Helper()
	if len(answer.Untrusted.WayBack) == 0 {
		a.t.Fatalf("the result names no way back:\n%s", answer.text)
	}
	for _, command := range answer.Untrusted.WayBack {
		a.t.Logf("the way back: %s", command)
		a.person.must(imagetest.Must(shlex.Split(command))[1:]...)
	}
}

// form runs plain form with the agent's kit.
func (a *mcpAgent) form(args ...string) (stdout, stderr string, code int) {
	return a.person.run(append([]string{"--config", a.kit}, args...)...)
}

func (a *mcpAgent) expectRefusals(commands ...string) {
	a.t.Helper()
	for _, command := range commands {
		if out, talk, code := a.form(strings.Fields(command)...); code != 5 {
			a.t.Errorf("form %s with the agent's key: exit %d, want 5\n%s%s", command, code, out, talk)
		}
	}
}

func (a *mcpAgent) key() string {
	var agent struct{ Key stmt.Key }
	must(a.t, json.Unmarshal(imagetest.Must(os.ReadFile(filepath.Join(a.kit, "agent.json"))), &agent))
	return agent.Key.String()
}

// writeMCPProject writes two images with different files, v1.tar and v2.tar, and returns their folder.
func writeMCPProject(f *fleet) string {
	dir := filepath.Join(f.dir, "project")
	must(f.t, os.Mkdir(dir, 0o700))
	for _, version := range []string{"v1", "v2"} {
		img := imagetest.Must(imagetest.Extend(imagetest.Must(imagetest.Scratch()), func(*v1.Config) {}, imagetest.File("version", version)))
		must(f.t, imagetest.Save(filepath.Join(dir, version+".tar"), "app:"+version, img))
	}
	return dir
}
