package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func newManageCommand(a *app) *cobra.Command {
	return newGroupCommand("manage", "inspect and change instances",
		newGroupCommand("get", "print one fact about an instance", newManageGetStatusCommand(a), newManageGetURLsCommand(a)),
		newManageLsCommand(a), newManageInspectCommand(a), newManageStopCommand(a), newManageStartCommand(a), newManageRestartCommand(a), newManageUpdateCommand(a),
		newManageDeleteCommand(a), newManageScaleCommand(a), newManageLogsCommand(a), newManageExecCommand(a), newManageExplainCommand(a),
		newManageEventsCommand(a), newManageHistoryCommand(a), newManageDelegateCommand(a), newManageDiskCommand(a), newManageRollbackCommand(a))
}

func newLsCommand(a *app) *cobra.Command {
	c := newManageLsCommand(a)
	c.Short = "list instances (manage ls)"
	return c
}

func newScaleCommand(a *app) *cobra.Command {
	c := newManageScaleCommand(a)
	c.Short = "change the number of replicas (manage scale)"
	return c
}

func newLogsCommand(a *app) *cobra.Command {
	c := newManageLogsCommand(a)
	c.Short = "print an instance's output (manage logs)"
	return c
}

func newRmCommand(a *app) *cobra.Command {
	c := newManageDeleteCommand(a)
	c.Use, c.Aliases, c.Short = "rm INSTANCE...", nil, "delete instances (manage delete)"
	return c
}

// withInstance connects, resolves arg to an instance and calls f.
func (a *app) withInstance(ctx context.Context, arg string, f func(*swarm.Conn, api.Instance, instanceRef) error) (err error) {
	h, err := parseRef(arg)
	if err != nil {
		return err
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	i, h, err := a.findInstance(ctx, c, h)
	if err != nil {
		return err
	}
	return f(c, i, h)
}

// withWholeInstance is withInstance for commands that act on all replicas. It refuses a replica or
// a user in arg, which the command would ignore.
func (a *app) withWholeInstance(ctx context.Context, arg string, f func(*swarm.Conn, api.Instance) error) error {
	if _, err := parseWholeRef(arg); err != nil {
		return err
	}
	return a.withInstance(ctx, arg, func(c *swarm.Conn, i api.Instance, h instanceRef) error {
		if err := h.requireWhole(); err != nil {
			return err
		}
		return f(c, i)
	})
}

// closeKeepingError closes c, and stores the error in *err unless that is set already.
func closeKeepingError(c io.Closer, err *error) {
	if e := c.Close(); e != nil && *err == nil {
		*err = e
	}
}

type lsOptions struct{ all bool }

func newManageLsCommand(a *app) *cobra.Command {
	var o lsOptions
	c := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list instances", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error { return a.runLs(cmd.Context(), c, o) })
		},
	}
	c.Flags().BoolVarP(&o.all, "all", "a", false, "include other owners' instances")
	return c
}

func (a *app) runLs(ctx context.Context, c *swarm.Conn, o lsOptions) (err error) {
	var owner *stmt.Key // nil means all owners
	if !o.all {
		if owner, err = a.ownerFilter(c); err != nil {
			return err
		}
		o.all = owner == nil
	}
	list, err := c.API().Instances(ctx, owner)
	if err != nil {
		return err
	}
	list = orEmpty(list)
	slices.SortStableFunc(list, func(x, y api.Instance) int { return strings.Compare(x.Name, y.Name) })
	if len(list) == 0 && owner != nil {
		if why := a.removalNotice(ctx, c, *owner); why != "" {
			a.p.Note("%s", why)
		}
	}
	if !a.p.JSON {
		defer a.noteShortages(list)
	}
	return a.p.Answer(list, func(w io.Writer) {
		header := []string{"NAME", "ID", "STATUS", "READY", "PACK", "NODES"}
		if o.all {
			header = append(header, "OWNER")
		}
		var rows [][]string
		for _, i := range list {
			row := []string{i.Name, i.ID, i.Status, readinessText(i), shortCID(i.Pack), a.nodesOf(i)}
			if o.all {
				row = append(row, i.Owner.Short())
			}
			rows = append(rows, row)
		}
		cli.Table(w, header, rows)
	})
}

// readinessText returns "ready/desired", and marks a stopped instance.
func readinessText(i api.Instance) string {
	ready := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Ready {
			ready[r.Slot] = true
		}
	}
	wanted := i.Desired.Replicas
	if i.Spec.Partition == crdt.PartitionFence {
		wanted = min(wanted, 1) // the others are standbys
	}
	s := fmt.Sprintf("%d/%d", len(ready), wanted)
	if i.Desired.Phase == "stopped" {
		s += " stopped"
	}
	return s
}

func (a *app) nodesOf(i api.Instance) string {
	var out []string
	for _, r := range i.Replicas {
		if n := a.nodeName(r.Node); !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	return strings.Join(out, " ")
}

func shortCID(c string) string {
	if len(c) <= 16 {
		return c
	}
	return c[:8] + "…" + c[len(c)-6:]
}

func newManageInspectCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "inspect INSTANCE", Short: "show the details of an instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				i, err := c.API().Instance(cmd.Context(), i.ID) // has more details than the list
				if err != nil {
					return err
				}
				all, err := a.inspectInstance(cmd.Context(), c, i)
				if err != nil {
					return err
				}
				return a.p.Answer(all, func(w io.Writer) {
					a.writeInstance(w, i)
					a.writeSetAsideDisks(w, all)
				})
			})
		},
	}
}

func (a *app) writeInstance(w io.Writer, i api.Instance) {
	size := func(n uint64) string {
		if n == 0 {
			return ""
		}
		return cli.Bytes(n)
	}
	vcpu := ""
	if i.Spec.VCPU > 0 {
		vcpu = strconv.Itoa(i.Spec.VCPU)
	}
	var labels []string
	for k, v := range i.Spec.Labels {
		labels = append(labels, k+"="+v)
	}
	slices.Sort(labels)
	var voters []string
	for _, k := range i.Spec.Voters {
		voters = append(voters, a.nodeName(k))
	}
	cli.Pairs(w, append([][2]string{
		{"name", i.Name}, {"id", i.ID}, {"owner", i.Owner.String()},
		{"status", statusText(i)}, {"reason", reasonUnlessFailure(i)}, {"pack", i.Pack},
		{"generation", strconv.FormatUint(i.Generation, 10)},
		{"wanted", fmt.Sprintf("%d replicas, %s", i.Desired.Replicas, i.Desired.Phase)},
		{"vcpu", vcpu}, {"memory", size(i.Spec.MemoryBytes)}, {"disk", size(i.Spec.DiskBytes)},
		{"expose", strings.Join(i.Spec.Expose, ", ")}, {"region", i.Spec.Region},
		{"labels", strings.Join(labels, " ")}, {"partition", i.Spec.Partition},
		{"voters", strings.Join(voters, " ")}, {"delegates", keysText(i.Spec.Delegates)},
	}, a.publicPairs(i)...)...)
	for _, o := range i.Omitted {
		fmt.Fprintf(w, "left out: a change to %s by %s, signed %s, was not applied; you can make it again\n",
			strings.Join(o.Keys, ", "), o.Author.Short(), o.SignedAt.Format(time.RFC3339))
	}
	if len(i.Replicas) == 0 {
		return
	}
	fmt.Fprintln(w)
	var rows [][]string
	for _, r := range i.Replicas {
		ready := "no"
		if r.Ready {
			ready = "yes"
		}
		rows = append(rows, []string{strconv.Itoa(r.Slot), r.Phase, ready, a.nodeName(r.Node), stringOrEmpty(r.Accel), formatTime(r.StartedAt), stringOrEmpty(r.Address), r.Reason})
	}
	cli.Table(w, []string{"REPLICA", "PHASE", "READY", "NODE", "ACCEL", "STARTED", "ADDRESS", "REASON"}, rows)
}

// noteShortages prints the reason for each SUCCESS that has fewer ready replicas than desired.
func (a *app) noteShortages(list []api.Instance) {
	for _, i := range list {
		if i.Status == api.StatusSuccess && i.Reason != "" && i.Desired.Phase != string(crdt.PhaseStopped) &&
			i.Spec.Partition != crdt.PartitionFence && countReadySlots(i, i.Pack) < i.Desired.Replicas {
			a.p.Note("%s: %s", i.Name, i.Reason)
		}
	}
}

func reasonUnlessFailure(i api.Instance) string {
	if i.Status == api.StatusFailure {
		return ""
	}
	return i.Reason
}

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func formatTime(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}
