// Package usage has the verbs about usage for every front end: the load of replicas, its history, and
// the sums of receipts. It follows the rules of package client.
//
// Guarantees: every text in a result is safe to print, whatever a node sends. A result that lacks a node
// says so in its problems, which [Incomplete] turns into an error.
//
// Not guaranteed: that loads are true. They are not signed, and receipts prove only a node's claim.
package usage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
)

// KindUsage is the kind of this package's events.
const KindUsage progress.Kind = "usage"

// Scope says whose usage a caller wants. The zero value is the caller's own, on all nodes.
type Scope struct {
	Instance string // a reference; "" means all
	// Host selects the operator's view: all owners, on the node whose socket the client uses. A client
	// without a key has this view anyway. Owner narrows it.
	Host  bool
	Owner stmt.Key
	// Node makes Top ask only this node. It may be zero.
	Node stmt.Key
}

const (
	nodesAtOnce = 32
	// answerTimeout limits the connection to a node, with its first answer.
	answerTimeout = 8 * time.Second
)

// source is one node to ask.
type source struct {
	key     stmt.Key
	name    string // a DNS label, or empty
	isEntry bool   // the client is connected to it already
	connect func(context.Context) (*api.Client, error)
}

// survey is a Scope, resolved.
type survey struct {
	isHost   bool
	owner    stmt.Key      // zero: all
	instance *api.Instance // nil: all, or one that does not exist
	nodes    []api.Node    // to choose from
	sources  []source      // the same nodes
	// unasked has one problem if the caller has asked about the whole swarm, and gets the view of one host.
	unasked  []report.Problem
	sleepers map[replicaOn]bool // set by resolveLoads
}

// resolve returns a usable survey also with the error that the instance does not exist.
func resolve(ctx context.Context, c *client.Client, scope Scope) (s survey, notFound, err error) {
	s.isHost, s.owner = scope.Host || !scope.Owner.IsZero(), scope.Owner
	if s.isHost && !c.IsLocal() {
		return s, nil, usererr.Errorf(api.ExitNotAllowed, "only a node's operator sees the usage of other owners").
			Hint("run the command on the node's host, over its unix socket")
	}
	if !s.isHost {
		own, err := c.OwnerFilter()
		if err != nil {
			return s, nil, err
		}
		s.isHost = own == nil
		if own != nil {
			s.owner = *own
		}
		if err := c.RequireReader(ctx, ""); err != nil {
			return s, nil, err
		}
	}
	err = s.listNodes(ctx, c)
	if err == nil && s.isHost && scope == (Scope{Instance: scope.Instance}) {
		err = s.noteUnasked(ctx, c)
	}
	if err != nil || scope.Instance == "" {
		return s, nil, err
	}
	ref, err := client.ParseWholeRef(scope.Instance)
	if err != nil {
		return s, nil, err
	}
	ref.AnyOwner, ref.Owner = s.isHost, scope.Owner
	i, err := c.FindWhole(ctx, ref)
	switch {
	case client.ExitCode(err) == api.ExitNotFound:
		return s, err, nil
	case err == nil && !s.owner.IsZero() && i.Owner != s.owner:
		err = usererr.Errorf(api.ExitNotAllowed, "instance %s belongs to another owner", i.ID).
			Hint("a node's operator sees what it uses there: add --all, on the node's host")
	}
	s.instance = &i
	return s, nil, err
}

func (s *survey) listNodes(ctx context.Context, c *client.Client) error {
	self, err := c.API().Node(ctx)
	if err == nil && !s.isHost {
		s.nodes, err = c.API().Nodes(ctx)
	}
	if !slices.ContainsFunc(s.nodes, func(n api.Node) bool { return n.Key == self.Node.Key }) {
		s.nodes = append(s.nodes, self.Node)
	}
	for _, n := range s.nodes {
		from := source{key: n.Key, connect: func(ctx context.Context) (*api.Client, error) { return c.APIAboveFloor(ctx, n.Key) }}
		if from.isEntry = n.Key == self.Node.Key; from.isEntry {
			from.connect = func(context.Context) (*api.Client, error) { return c.API(), nil }
		}
		if stmt.IsLabel(n.Name) {
			from.name = n.Name
		}
		s.sources = append(s.sources, from)
	}
	return err
}

// noteUnasked tells a caller without a key that the other nodes are missing, if there are any.
func (s *survey) noteUnasked(ctx context.Context, c *client.Client) error {
	nodes, err := c.API().BriefNodes(ctx)
	if err != nil || len(nodes) <= 1 {
		return err
	}
	self := s.sources[0]
	text := fmt.Sprintf("these figures cover only %s, because only an owner's key can ask the other nodes", cmp.Or(self.name, self.key.Short()))
	s.unasked = []report.Problem{{Code: report.OneNode, Node: self.key, NodeName: self.name, Text: text}}
	progress.Note(ctx, KindUsage, "%s", text)
	return nil
}

// openKeyFor opens the key if a node needs it, so that typing a password does not use up that node's time.
func openKeyFor(c *client.Client, sources []source) (err error) {
	if slices.ContainsFunc(sources, func(s source) bool { return !s.isEntry }) {
		_, err = c.Key()
	}
	return err
}

func (s source) open(ctx context.Context) (*api.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return s.connect(ctx)
}

// askAll calls ask for each node, within limit. It returns the answers, and a problem for each node that gave
// none. The error is that of ctx.
func askAll[T any](
	ctx context.Context, sources []source, limit time.Duration, ask func(context.Context, source, *api.Client) ([]T, error),
) ([]T, []report.Problem, error) {
	answers, errs := make([][]T, len(sources)), make([]error, len(sources))
	var asking errgroup.Group
	asking.SetLimit(nodesAtOnce)
	for i, s := range sources {
		asking.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, limit)
			defer cancel()
			node, err := s.open(ctx)
			if err == nil {
				answers[i], err = ask(ctx, s, node)
			}
			errs[i] = err
			return nil
		})
	}
	if err := errors.Join(asking.Wait(), ctx.Err()); err != nil {
		return nil, nil, err
	}
	problems := []report.Problem{}
	for i, err := range errs {
		if err != nil {
			problems = append(problems, sources[i].problem(err))
		}
	}
	return append([]T{}, slices.Concat(answers...)...), problems, nil
}

func (s source) problem(err error) report.Problem {
	p := report.Problem{Code: report.Unreachable, Node: s.key, NodeName: s.name, Text: "it does not answer"}
	switch text, hints, exit := client.Explain(err); {
	case errors.Is(err, client.ErrOutdated):
		p.Code, p.Text = report.Outdated, "its formd is too old for this form"
	case exit != api.ExitUnreachable && exit != api.ExitTimeout:
		p.Code, p.Text = report.Failed, clip.Printable(fmt.Sprintf("%.300s", strings.Join(append([]string{text}, advice.RenderAll(hints, nil)...), "; ")))
	}
	return p
}

// maxListedProblems limits the lines of an error.
const maxListedProblems = 20

// Incomplete returns the error for a result with problems, or nil. Its exit code is api.ExitUnreachable if
// nodes are only absent. report.OneNode is no error, because an operator usually wants just that.
func Incomplete(problems []report.Problem) error {
	if problems = slices.DeleteFunc(slices.Clone(problems), func(p report.Problem) bool { return p.Code == report.OneNode }); len(problems) == 0 {
		return nil
	}
	has := func(codes ...receipt.Fault) bool {
		return slices.ContainsFunc(problems, func(p report.Problem) bool { return slices.Contains(codes, p.Code) })
	}
	e := usererr.Errorf(api.ExitUnreachable, "the figures are incomplete:")
	if has(report.Failed, receipt.Expired) {
		e.Code = api.ExitFailed
	}
	if has(receipt.Changed, receipt.Missing, receipt.Rewritten) {
		e = usererr.Errorf(api.ExitFailed, "the receipts do not verify, so the figures may be wrong:").
			Hint("keep your earlier exports, which prove what was signed, and ask the node's operator or the file's sender")
	}
	for _, p := range problems[:min(len(problems), maxListedProblems)] {
		e.Text += "\n  " + p.String()
	}
	if more := len(problems) - maxListedProblems; more > 0 {
		e.Text += "\n  and " + phrase.Count(more, "more problem")
	}
	if has(report.Unreachable, report.Outdated, report.Gone) {
		e.Hint("to see the state and the version of each node: {form node ls}")
	}
	if has(receipt.Expired) {
		e.Hint("choose a later start with --since")
	}
	return e
}
