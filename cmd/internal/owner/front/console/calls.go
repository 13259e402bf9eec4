package console

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"runtime/debug"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
)

// maxInput limits what a page sends in one message. The largest input is a compose file.
const maxInput = 4 << 20

// Frame is one message to a page. A call ends with a frame that has Done set.
type Frame struct {
	Progress *Progress `json:"progress,omitempty"`
	Result   any       `json:"result,omitempty"`
	Error    *Failure  `json:"error,omitempty"`
	Done     bool      `json:"done,omitempty"`
}

// Progress is a progress.Event.
type Progress struct {
	Type  progress.Type `json:"type"`
	Kind  progress.Kind `json:"kind"`
	Text  string        `json:"text"`
	Step  uint64        `json:"step"`
	Done  int64         `json:"done"`
	Total int64         `json:"total"`
	// Lead and Hints are the parts of a Text that has hints.
	Lead  string         `json:"lead,omitempty"`
	Hints []advice.Shown `json:"hints,omitempty"`
}

// Failure is an error as the command line would report it.
type Failure struct {
	Text  string         `json:"text"`
	Hints []advice.Shown `json:"hints"`
	Code  codes.Code     `json:"code"`
	Exit  int            `json:"exit"`
}

// SessionInfo tells a page what kind of console it belongs to.
type SessionInfo struct {
	ReadOnly bool   `json:"read_only"`
	Flags    []Flag `json:"flags"`
}

// Flag is a global flag of form that chooses the kit, the swarm or the node.
type Flag struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

func describeProgress(e progress.Event) *Progress {
	p := &Progress{Type: e.Type, Kind: e.Kind, Text: e.Text, Step: e.Step, Done: e.Done, Total: e.Total}
	if lead, hints := e.Advice.CutHints(); len(hints) > 0 {
		p.Lead, p.Hints = lead.String(), advice.ShowAll(hints)
	}
	return p
}

func lastFrame(result any, err error) Frame {
	if err == nil {
		return Frame{Result: result, Done: true}
	}
	text, hints, exit := client.Explain(err)
	return Frame{Error: &Failure{Text: text, Hints: advice.ShowAll(hints), Code: client.Code(err), Exit: exit}, Done: true}
}

func (c *Console) reply(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(v); err != nil {
		c.cfg.Logger.Debug("answer a page", "err", err)
	}
}

func (c *Console) describeSession(w http.ResponseWriter, _ *http.Request, _ *session) {
	c.reply(w, SessionInfo{ReadOnly: c.cfg.ReadOnly, Flags: append([]Flag{}, c.cfg.Flags...)})
}

func (c *Console) markActive(w http.ResponseWriter, r *http.Request, s *session) {
	c.sessions.markActive(s)
	c.describeSession(w, r, s)
}

func (c *Console) lockSession(w http.ResponseWriter, _ *http.Request, s *session) {
	s.lock()
	w.WriteHeader(http.StatusNoContent)
}

func (c *Console) serveRead(rt route.Route) func(http.ResponseWriter, *http.Request, *session) {
	return func(w http.ResponseWriter, r *http.Request, _ *session) {
		input, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxInput))
		if err != nil {
			c.reply(w, lastFrame(nil, usererr.Errorf(api.ExitUsage, "read the input of %s: %w", rt.Name, err)))
			return
		}
		ctx := progress.WithObserver(r.Context(), func(e progress.Event) { // a read repeats, and would fill the terminal
			c.cfg.Logger.Debug("a read reports", "route", rt.Name, "text", e.Text)
		})
		c.reply(w, lastFrame(c.call(ctx, rt, route.Call{Input: input})))
	}
}

// call runs a route with a client. A panic ends only this call, because other actions may be running.
func (c *Console) call(ctx context.Context, rt route.Route, call route.Call) (result any, err error) {
	defer func() {
		if p := recover(); p != nil {
			c.cfg.Logger.Error("a route has panicked", "route", rt.Name, "panic", p, "stack", string(debug.Stack()))
			err = usererr.Errorf(api.ExitFailed, "%s has hit a bug in form: %v", rt.Name, p).Hint("please report this, with the output of {form ui --debug}")
		}
	}()
	serve := func(ctx context.Context, swarm *client.Client) (err error) {
		result, err = rt.Serve(ctx, swarm, call)
		return err
	}
	if rt.Kind.Changes() { // these may be talking to other nodes, so they outlive the loss of the first
		err = c.cfg.Swarm.Use(ctx, func(swarm *client.Client) error { return serve(ctx, swarm) })
	} else {
		err = c.cfg.Swarm.UseUntilLost(ctx, serve)
	}
	return result, err
}
