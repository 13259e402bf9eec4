package main

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
)

// While form waits, it polls every pollInterval. During the first fastPollPeriod it polls every
// fastPollInterval, because a start from a template finishes within that time.
const (
	pollInterval     = 500 * time.Millisecond
	fastPollInterval = 100 * time.Millisecond
	fastPollPeriod   = 5 * time.Second
)

type statusOptions struct{ watch bool }

func newManageGetStatusCommand(a *app) *cobra.Command {
	var o statusOptions
	c := &cobra.Command{
		Use: "status INSTANCE|CID", Short: "print PENDING, SUCCESS or FAILURE { reason: … }",
		Long: `Prints the status of an instance, named by its ID, its name or the CID of its pack. If
several of your instances run that pack, it prints one "ID STATUS" line for each. The reason
for PENDING, and any remark on a SUCCESS, goes to stderr.

The exit code is 0 for every status, even FAILURE. With --watch, the command waits for
SUCCESS or FAILURE, and exits 1 on FAILURE.`,
		Args: argsBetween(1, 1, "one INSTANCE or CID"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runGetStatus(cmd.Context(), args[0], o) },
	}
	c.Flags().BoolVarP(&o.watch, "watch", "w", false, "wait for SUCCESS or FAILURE; exit 1 on FAILURE")
	return c
}

func newStatusCommand(a *app) *cobra.Command {
	var o statusOptions
	c := &cobra.Command{
		Use: "status [INSTANCE|CID]", Short: "print the status of an instance, or of the swarm",
		Args: argsBetween(0, 1, "at most one INSTANCE or CID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return a.runSwarmStatus(cmd.Context())
			}
			return a.runGetStatus(cmd.Context(), args[0], o)
		},
	}
	c.Flags().BoolVarP(&o.watch, "watch", "w", false, "wait for SUCCESS or FAILURE; exit 1 on FAILURE")
	return c
}

func (a *app) runGetStatus(ctx context.Context, arg string, o statusOptions) (err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	list, err := a.findForStatus(ctx, c, arg)
	if err != nil {
		return err
	}
	if o.watch {
		if list, err = a.watchStatus(ctx, c, arg, list); err != nil {
			return err
		}
	}
	_, err = cid.Decode(arg)
	if err := a.printStatus(list, err == nil); err != nil || !o.watch {
		return err
	}
	for _, i := range list {
		if i.Status == api.StatusFailure {
			return cli.ExitStatus(api.ExitFailed)
		}
	}
	return nil
}

// findForStatus returns the instance that arg names, or for a CID all of the caller's instances
// that run the pack.
func (a *app) findForStatus(ctx context.Context, c *swarm.Conn, arg string) ([]api.Instance, error) {
	if _, err := cid.Decode(arg); err != nil {
		h, err := parseWholeRef(arg)
		if err != nil {
			return nil, err
		}
		i, err := a.findWholeInstance(ctx, c, h)
		return []api.Instance{i}, err
	}
	owner, err := a.ownerFilter(c)
	if err != nil {
		return nil, err
	}
	all, err := c.API().Instances(ctx, owner)
	if err != nil {
		return nil, err
	}
	var list []api.Instance
	for _, i := range all {
		if i.Pack == arg {
			list = append(list, i)
		}
	}
	if len(list) == 0 {
		return nil, cli.Errorf(api.ExitNotFound, "none of your instances runs pack %s", arg).
			Hint("to ship it: form ship %s", arg).Hint("to list your instances: form ls")
	}
	return list, nil
}

// printStatus prints the status of instances. With --json, the result is always a list for a pack,
// and an object for a named instance.
func (a *app) printStatus(list []api.Instance, ofPack bool) error {
	type status struct {
		ID     string `json:"id"`
		Name   string `json:"name"`
		Pack   string `json:"pack"`
		Status string `json:"status"`
		Reason string `json:"reason"`
	}
	out := make([]status, 0, len(list))
	for _, i := range list {
		out = append(out, status{i.ID, i.Name, i.Pack, i.Status, i.Reason})
	}
	var v any = out
	if !ofPack {
		v = out[0]
	}
	defer a.noteReasons(list)
	return a.p.Answer(v, func(w io.Writer) {
		for _, i := range list {
			if len(list) > 1 {
				fmt.Fprintf(w, "%s ", i.ID)
			}
			fmt.Fprintln(w, statusText(i))
		}
	})
}

// noteReasons prints the reasons on stderr. A FAILURE on stdout includes its reason, so that one is
// repeated only if stdout is not a terminal.
func (a *app) noteReasons(list []api.Instance) {
	if a.p.JSON {
		return
	}
	for _, i := range list {
		if i.Reason != "" && (i.Status != api.StatusFailure || !cli.IsTerminal(a.stdout)) {
			a.p.Note("%s: %s", i.Name, i.Reason)
		}
		if i.Status == api.StatusFailure && len(i.Replicas) > 0 {
			a.p.Note("hint: to see its output: form logs %s", i.Name)
		}
	}
}

// watchStatus polls until no instance is PENDING.
func (a *app) watchStatus(ctx context.Context, c *swarm.Conn, arg string, list []api.Instance) ([]api.Instance, error) {
	task := a.p.Start("waiting")
	defer task.Done()
	progress := map[string]*progressReporter{} // by instance
	err := poll(ctx, func() (bool, error) {
		var err error
		if list, err = a.findForStatus(ctx, c, arg); err != nil {
			return false, err
		}
		decided := true
		for _, i := range list {
			decided = decided && i.Status != api.StatusPending
			if progress[i.ID] == nil {
				progress[i.ID] = &progressReporter{a: a, task: task}
			}
			progress[i.ID].report(i)
		}
		return decided, nil
	})
	return list, err
}

// poll calls f until f reports done or fails, or ctx ends.
func poll(ctx context.Context, f func() (done bool, err error)) error {
	tick := time.NewTicker(fastPollInterval)
	defer tick.Stop()
	defer time.AfterFunc(fastPollPeriod, func() { tick.Reset(pollInterval) }).Stop()
	for {
		done, err := f()
		if done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// progressReporter shows an instance's progress: in place on a terminal, otherwise line by line.
type progressReporter struct {
	a       *app
	task    *cli.Task
	line    string // the latest
	printed string // the latest printed line, without measurements
}

// measurement matches figures that differ with each health check.
var measurement = regexp.MustCompile(`\d+(\.\d+)? ?(ms|s|MiB|GiB)\b`)

func (p *progressReporter) report(i api.Instance) {
	line := p.a.progressLine(i)
	if line == p.line {
		return
	}
	p.line = line
	p.task.Title(line)
	if news := measurement.ReplaceAllString(line, ""); news != p.printed && !p.a.p.Terminal() {
		p.printed = news
		p.a.p.Note("%s", line)
	}
}

func (a *app) progressLine(i api.Instance) string {
	line := fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, readinessText(i))
	if i.Reason != "" {
		return line + " (" + i.Reason + ")" // the reason names the first replica that is not ready
	}
	for _, r := range i.Replicas {
		if !r.Ready && r.Phase != "stopped" {
			line += fmt.Sprintf("; replica %d is %s on %s", r.Slot, r.Phase, a.nodeName(r.Node))
		}
	}
	return line
}
