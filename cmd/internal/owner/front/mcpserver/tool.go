package mcpserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Time limits of a call, unless it sets timeout_seconds.
const (
	readTimeout   = time.Minute
	changeTimeout = 10 * time.Minute
)

// effect is what a tool may do to the swarm.
type effect int

const (
	reads effect = iota
	changes
	destroys
)

// tool is a tool that the server may list.
type tool struct {
	name  string
	needs func(client.Rights) bool
	add   func() // lists it
}

// outcome is what a tool returns. It may accompany an error.
type outcome struct {
	result any    // untrusted
	cut    string // in the server's own words: what is missing, and how to get it
	// wayBack has the commands that bring discarded data back, in order.
	wayBack []string
	// isUndone means that every replica has returned to the release and the disk from before a ship.
	isUndone bool
	// proposal is set instead if the tool needs the person's consent.
	proposal *proposal
}

// timeLimit is a part of every tool's input.
type timeLimit struct {
	TimeoutSeconds      int `json:"timeout_seconds,omitempty" jsonschema:"give up after this time; default 60 to read and 600 to change"`
	AnswerWithinSeconds int `json:"answer_within_seconds,omitempty" jsonschema:"after this time, such as 50, answer with the code still-running and go on; repeat the call to get its result"`
}

// takeLimits removes the limits from an input, because a repeated call may have other ones.
func (l *timeLimit) takeLimits() (timeout, patience time.Duration) {
	defer func() { *l = timeLimit{} }()
	return time.Duration(l.TimeoutSeconds) * time.Second, time.Duration(l.AnswerWithinSeconds) * time.Second
}

type input[In any] interface {
	*In
	takeLimits() (timeout, patience time.Duration)
}

// newTool gives run what all tools share: a time limit, progress, consent and the form of the result.
func newTool[In any, P input[In]](
	s *Server, name string, e effect, needs func(client.Rights) bool, description string, run func(context.Context, In) (outcome, error),
) tool {
	usual, schema := changeTimeout, schemaOf[In]()
	if e == reads {
		usual = readTimeout
		delete(schema.Properties, "answer_within_seconds")
	}
	handle := func(ctx context.Context, req *mcp.CallToolRequest) (*mcp.CallToolResult, error) {
		var in In
		if err := readArguments(schema, req.Params.Arguments, &in); err != nil {
			return s.cfg.AIAgent.encodeResult(outcome{}, nil, err), nil
		}
		timeout, patience := P(&in).takeLimits()
		arguments, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		fresh := &call{
			key: name + " " + string(arguments), changes: e != reads, began: time.Now(),
			report: &report{agent: s.cfg.AIAgent, news: make(chan string, 16)}, done: make(chan struct{}),
		}
		if in, ships := any(in).(shipInput); ships && in.Image == "" {
			fresh.files = s.stampFiles(ctx, in.Path)
		}
		c, turn, isOutdated := s.calls.joinOrStart(ctx, fresh, func(ctx context.Context) (out outcome, err error) {
			ctx, cancel := context.WithTimeout(progress.WithObserver(ctx, fresh.report.observe), cmp.Or(timeout, usual))
			defer cancel()
			defer context.AfterFunc(s.stopping, cancel)()
			err = panics.Contained(panics.Stream, func() (err error) {
				if req.Params.RequestState != "" {
					out, err = s.resume(ctx, req, fresh.key, fresh.report)
				} else {
					out, err = run(ctx, in)
				}
				return err
			})()
			return out, explainTimeout(ctx, e, err)
		})
		defer c.report.sendProgress(ctx, req, s.cfg.Logger)()
		out, err := s.calls.await(ctx, c, turn, patience)
		notes := c.report.listNotes()
		if c != fresh {
			notes = append(notes, fmt.Sprintf("this answers the same call from %s ago; nothing ran again", time.Since(c.began).Round(time.Second)))
		}
		if isOutdated {
			notes = append(notes, "since that call began, files were edited or another change was made")
			err = cmp.Or[error](err, usererr.Errorf(api.ExitFailed, "the earlier call has run, but its result may be outdated").
				Hint("a further repeat runs it a second time; do that only if you need a new result"))
		}
		if out.proposal != nil && err == nil {
			var question *mcp.CallToolResult
			if question, err = s.ask(req, c.key, out.proposal, notes); err == nil {
				return question, nil
			}
		}
		if client.ExitCode(err) == api.ExitNotAllowed {
			wakeup.Send(s.recheck)
		}
		return s.cfg.AIAgent.encodeResult(out, notes, err), nil
	}
	return tool{name: name, needs: needs, add: func() {
		s.mcp.AddTool(&mcp.Tool{
			Name: name, Description: description, InputSchema: schema,
			Annotations: &mcp.ToolAnnotations{ReadOnlyHint: e == reads, IdempotentHint: e == reads, DestructiveHint: new(e == destroys)},
		}, handle)
	}}
}

const hintTimeout = "raise timeout_seconds to allow more time"

// explainTimeout replaces the hint at a flag of form.
func explainTimeout(ctx context.Context, e effect, err error) error {
	if _, written := errors.AsType[*usererr.Error](err); written || ctx.Err() == nil || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	text, _, _ := client.Explain(err)
	late := usererr.Errorf(api.ExitTimeout, "%s", text).Hint(hintTimeout)
	if e != reads {
		late.Hint(hintUncertain)
	}
	return late
}

// findReplica resolves NAME or NAME/N to an instance of the key's owner.
func findReplica(ctx context.Context, c *client.Client, text string) (i api.Instance, h client.Ref, err error) {
	if h, err = client.ParseRef(text); err != nil {
		return i, h, err
	}
	if i, h, err = c.Find(ctx, h); err != nil {
		return i, h, err
	}
	if err = c.RequireOwner(i); client.ExitCode(err) == api.ExitNotAllowed {
		err = usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("the tool list shows the instances of this key's owner")
	}
	return i, h, err
}

// findInstance is findReplica for a tool that acts on all replicas.
func findInstance(ctx context.Context, c *client.Client, text string) (api.Instance, error) {
	i, h, err := findReplica(ctx, c, text)
	if err != nil {
		return i, err
	}
	return i, h.RequireWhole()
}
