// Package servers has the verbs form node add, upgrade and rm, which work on a server through ssh.
//
// Guarantees:
//   - A plan changes nothing on the server or in the network, and a refusal comes from the plan.
//   - Each verb may be interrupted anywhere. The next run reads the server's state, and does what is left.
//   - None deletes a node's data folder. The root key stays on this machine.
//
// Not guaranteed: that a server tells the truth about itself.
package servers

import (
	"context"
	"crypto/ed25519"
	"embed"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// KindServer is the kind of this package's events.
const KindServer progress.Kind = "server"

// Kit is the user's key and network.
type Kit interface {
	// Key returns the owner's key, or nil if there is none yet.
	Key() (ed25519.PrivateKey, error)
	// Network reports whether the kit leads to a network, and returns its ticket if it has one.
	Network() (t *stmt.Ticket, exists bool, err error)
	// Dial connects with a ticket, or with nil as every command does. The caller closes the client.
	Dial(ctx context.Context, t *stmt.Ticket) (*client.Client, error)
	// SaveTicket makes later commands use t. With nil, the kit has no network any more.
	SaveTicket(t *stmt.Ticket) error
}

// Laptop is the machine on which the verbs run.
type Laptop struct {
	Kit     Kit
	Book    Book
	Store   *client.Store
	Release *download.Release
	// Login has everything but the target.
	Login rootshell.Config
}

//go:embed steps/*.sh
var steps embed.FS

// server runs the scripts of the folder steps.
type server struct {
	*rootshell.Shell
	facts
	cfg  config.Config // from the settings on the server
	node *foundNode    // nil if its data folder has none
}

type vars = map[string]string

// open logs in, and inspects the server.
func (l Laptop) open(ctx context.Context, t rootshell.Target) (*server, error) {
	l.Login.Target = t
	shell, err := rootshell.Open(ctx, l.Login)
	if err != nil {
		return nil, err
	}
	s := &server{Shell: shell}
	if s.facts, err = s.ask(ctx, "inspect", nil); err != nil {
		shell.Close()
		return nil, err
	}
	return s, nil
}

// runStep runs the script that step names. what says what has failed, if it does.
func (s *server) runStep(ctx context.Context, step rootshell.Step, what string) (string, error) {
	common, err := steps.ReadFile("steps/common.sh")
	script, stepErr := steps.ReadFile("steps/" + step.Name + ".sh")
	if err = errors.Join(err, stepErr); err != nil {
		return "", err
	}
	step.Script = string(common) + string(script)
	if step.Vars == nil {
		step.Vars = vars{}
	}
	step.Vars["api"] = s.cfg.API
	out, err := s.Run(ctx, step)
	if failed, ok := errors.AsType[*rootshell.FailedError](err); ok {
		return out, &usererr.Error{
			Code: api.ExitFailed, Text: fmt.Sprintf("cannot %s on %s%s", what, s.Target, failed.Output), Err: failed,
			Hints: []advice.Text{advice.Textf("correct that on the server, and repeat the command; to log in: %s", s.Target.LoginCommand())},
		}
	}
	return out, err
}

func (s *server) ask(ctx context.Context, step string, v vars) (facts, error) {
	out, err := s.runStep(ctx, rootshell.Step{Name: step, Vars: v}, "check the system")
	return parseFacts(out), err
}

// do runs a step under a title, and shows what the step waits for.
func (s *server) do(ctx context.Context, step string, v vars, title, what string) error {
	task := progress.Start(ctx, KindServer, title)
	defer task.Done()
	task.State(title)
	shown := ""
	_, err := s.runStep(ctx, rootshell.Step{Name: step, Vars: v, OnLine: func(line string) {
		if strings.HasPrefix(line, "waiting for ") && line != shown {
			shown = line
			progress.Note(ctx, KindServer, "%s", line)
		}
	}}, what)
	return err
}

// pollPause is the time between two looks at what sends no events.
const pollPause = 250 * time.Millisecond

// poll calls check until that returns true or an error. It returns false once limit has passed.
func poll(ctx context.Context, limit time.Duration, check func() (bool, error)) (bool, error) {
	for end := time.Now().Add(limit); ; {
		if done, err := check(); done || err != nil || time.Now().After(end) {
			return done, err
		}
		if !wakeup.Sleep(ctx, pollPause) {
			return false, ctx.Err()
		}
	}
}

// closeClient closes c, unless it is nil. Everything that was sent has been answered, so an error means nothing.
func closeClient(c *client.Client) {
	if c != nil {
		_ = c.Close()
	}
}
