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

// While form waits it asks for the state every pollEvery, and every pollFirst in the first
// pollQuickly: a start from a template ends within that time.
const (
	pollEvery   = 500 * time.Millisecond
	pollFirst   = 100 * time.Millisecond
	pollQuickly = 5 * time.Second
)

type statusOptions struct{ watch bool }

func newGetStatus(a *app) *cobra.Command {
	var o statusOptions
	c := &cobra.Command{
		Use: "status INSTANCE|CID", Short: "PENDING, SUCCESS or FAILURE { reason: … }",
		Long: `Prints the status of an instance, by its ID or name, or of what runs a pack, by
the pack's CID: one instance's word, or "ID STATUS" lines when several of yours
run it. The reason for PENDING, and what else is to be known of a SUCCESS, is on
stderr. A printed status exits 0, FAILURE too. --watch follows until SUCCESS or
FAILURE, and exits 1 on FAILURE.`,
		Args: argsBetween(1, 1, "one INSTANCE or CID"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runGetStatus(cmd.Context(), args[0], o) },
	}
	c.Flags().BoolVarP(&o.watch, "watch", "w", false, "follow until it is decided; exit 1 on FAILURE")
	return c
}

// newStatusShort is `form status [INSTANCE]`: of the swarm without an argument.
func newStatusShort(a *app) *cobra.Command {
	var o statusOptions
	c := &cobra.Command{
		Use: "status [INSTANCE|CID]", Short: "status of an instance, or of the swarm",
		Args: argsBetween(0, 1, "at most one INSTANCE or CID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return a.runSwarmStatus(cmd.Context())
			}
			return a.runGetStatus(cmd.Context(), args[0], o)
		},
	}
	c.Flags().BoolVarP(&o.watch, "watch", "w", false, "follow until it is decided; exit 1 on FAILURE")
	return c
}

func (a *app) runGetStatus(ctx context.Context, arg string, o statusOptions) (err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closing(c, &err)
	list, err := a.statusOf(ctx, c, arg)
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

// statusOf is the caller's instances that arg means: one by name or ID, all
// that run it by CID.
func (a *app) statusOf(ctx context.Context, c *swarm.Conn, arg string) ([]api.Instance, error) {
	if _, err := cid.Decode(arg); err != nil {
		h, err := wholeInstance(arg)
		if err != nil {
			return nil, err
		}
		i, err := a.findWhole(ctx, c, h)
		return []api.Instance{i}, err
	}
	owner, err := a.reader(c)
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
			Hint("ship it: form ship %s", arg).Hint("what runs: form ls")
	}
	return list, nil
}

// printStatus answers for instances: with --json those of a pack are a list,
// however many they are, and one that was named is an object.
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
	defer a.sayReasons(list)
	return a.p.Answer(v, func(w io.Writer) {
		for _, i := range list {
			if len(list) > 1 {
				fmt.Fprintf(w, "%s ", i.ID)
			}
			fmt.Fprintln(w, statusText(i))
		}
	})
}

// sayReasons says on stderr what the words on stdout leave out. A FAILURE has its
// reason with it, which is said again only to those who do not see stdout.
func (a *app) sayReasons(list []api.Instance) {
	if a.p.JSON {
		return
	}
	for _, i := range list {
		if i.Reason != "" && (i.Status != api.StatusFailure || !cli.IsTerminal(a.stdout)) {
			a.p.Note("%s: %s", i.Name, i.Reason)
		}
		if i.Status == api.StatusFailure && len(i.Replicas) > 0 {
			a.p.Note("hint: what it printed: form logs %s", i.Name)
		}
	}
}

// watchStatus follows until every instance is decided.
func (a *app) watchStatus(ctx context.Context, c *swarm.Conn, arg string, list []api.Instance) ([]api.Instance, error) {
	task := a.p.Start("waiting")
	defer task.Done()
	progress := map[string]*progressReporter{} // by instance
	err := poll(ctx, func() (bool, error) {
		var err error
		if list, err = a.statusOf(ctx, c, arg); err != nil {
			return false, err
		}
		decided := true
		for _, i := range list {
			decided = decided && i.Status != api.StatusPending
			if progress[i.ID] == nil {
				progress[i.ID] = &progressReporter{a: a, task: task}
			}
			progress[i.ID].tell(i)
		}
		return decided, nil
	})
	return list, err
}

// poll calls f until it says done, fails, or ctx ends.
func poll(ctx context.Context, f func() (done bool, err error)) error {
	tick := time.NewTicker(pollFirst)
	defer tick.Stop()
	defer time.AfterFunc(pollQuickly, func() { tick.Reset(pollEvery) }).Stop()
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

// progressReporter tells how far an instance is, on a terminal in place and else line by line.
type progressReporter struct {
	a    *app
	task *cli.Task
	line string // the latest
	told string // the latest that was printed, without what was measured
}

// measured are figures that differ each time a health check is made.
var measured = regexp.MustCompile(`\d+(\.\d+)? ?(ms|s|MiB|GiB)\b`)

func (p *progressReporter) tell(i api.Instance) {
	line := p.a.progressLine(i)
	if line == p.line {
		return
	}
	p.line = line
	p.task.Title(line)
	if news := measured.ReplaceAllString(line, ""); news != p.told && !p.a.p.Terminal() {
		p.told = news
		p.a.p.Note("%s", line)
	}
}

// progressLine is one line on how far the replicas are.
func (a *app) progressLine(i api.Instance) string {
	line := fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, readiness(i))
	if i.Reason != "" {
		return line + " (" + i.Reason + ")" // which names the first that is not ready
	}
	for _, r := range i.Replicas {
		if !r.Ready && r.Phase != "stopped" {
			line += fmt.Sprintf("; replica %d is %s on %s", r.Slot, r.Phase, a.node(r.Node))
		}
	}
	return line
}
