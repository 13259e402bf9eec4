package mcpserver

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/google/jsonschema-go/jsonschema"
	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

const (
	// consentField names the question in a call, and the box in its form.
	consentField = "agree"
	// A question expires after questionLifetime. At most maxQuestions are open.
	questionLifetime = 30 * time.Minute
	maxQuestions     = 32
)

// proposal is a change that discards data, and waits for the person's consent.
type proposal struct {
	question string // the server's words, checked names and numbers, and quoted texts of the AI agent
	command  string // with which the person can make the change without the AI agent
	carryOut func(context.Context, *client.Client) (outcome, error)
}

// quoteForPerson shows words of the AI agent in a question, as one quoted line of limited length.
func quoteForPerson(words ...string) string {
	return strconv.Quote(shorten(phrase.CommandLine(slices.Clone(words)...), 500))
}

// questions are the proposals that the person has been asked about. Consent is valid for one proposal, once.
type questions struct {
	mu   sync.Mutex
	open map[string]openQuestion // by a random state, which the client returns with the answer
}

type openQuestion struct {
	*proposal
	call  string // the tool and its input
	notes []string
	asked time.Time
}

func (q *questions) add(question openQuestion) (state string, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	maps.DeleteFunc(q.open, func(_ string, o openQuestion) bool {
		return o.call == question.call || question.asked.Sub(o.asked) > questionLifetime
	})
	if len(q.open) >= maxQuestions {
		return "", false
	}
	if q.open == nil {
		q.open = map[string]openQuestion{}
	}
	state = rand.Text()
	q.open[state] = question
	return state, true
}

func (q *questions) take(state, call string, now time.Time) (openQuestion, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	question, ok := q.open[state]
	delete(q.open, state)
	return question, ok && question.call == call && now.Sub(question.asked) <= questionLifetime
}

// ask returns the result that makes the client ask the person, and repeat the call with the answer. For
// a client of a protocol before 2026-07-28, the SDK sends the question and repeats the call.
func (s *Server) ask(req *mcp.CallToolRequest, call string, p *proposal, notes []string) (*mcp.CallToolResult, error) {
	if c := req.ClientCapabilities(); c == nil || c.Elicitation == nil || c.Elicitation.Form == nil && c.Elicitation.URL != nil {
		return nil, usererr.Errorf(api.ExitNotAllowed, "this needs the person's consent, and your client cannot ask for it; nothing was changed").
			Hint("tell the person: %s", p.question).Hint("the person can run: %s", p.command)
	}
	state, ok := s.questions.add(openQuestion{p, call, notes, time.Now()})
	if !ok {
		return nil, usererr.Errorf(api.ExitFailed, "%d questions wait for the person's answer; nothing was changed", maxQuestions).
			Hint("the person can run: %s", p.command)
	}
	// The box must be ticked, because some clients accept a form without fields by themselves.
	form := &jsonschema.Schema{Type: "object", Properties: map[string]*jsonschema.Schema{
		consentField: {Type: "boolean", Title: "Yes, do it", Default: []byte("false")},
	}}
	return &mcp.CallToolResult{
		RequestState: state,
		InputRequests: mcp.InputRequestMap{consentField: &mcp.ElicitParams{
			Mode: "form", Message: plainText(s.cfg.AIAgent.introduce(p.question)), RequestedSchema: form,
		}},
	}, nil
}

// resume carries out the proposal that a repeated call answers, if the person has agreed.
func (s *Server) resume(ctx context.Context, req *mcp.CallToolRequest, call string, r *report) (outcome, error) {
	q, ok := s.questions.take(req.Params.RequestState, call, time.Now())
	if !ok {
		return outcome{}, usererr.Errorf(api.ExitNotAllowed, "this answer belongs to no open question; nothing was changed").Hint("call the tool again")
	}
	if a, _ := req.Params.InputResponses[consentField].(*mcp.ElicitResult); a == nil || a.Action != "accept" || a.Content[consentField] != true {
		return outcome{}, usererr.Errorf(api.ExitNotAllowed, "the person has not agreed; nothing was changed").
			Hint("do not try another way; ask the person what to do")
	}
	r.addNotes(q.notes...)
	return connected(s, func(ctx context.Context, c *client.Client, p *proposal) (outcome, error) { return p.carryOut(ctx, c) })(ctx, q.proposal)
}
