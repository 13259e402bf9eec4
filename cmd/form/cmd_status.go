package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

func newStatusCommand(a *app) *cobra.Command {
	var watch bool
	c := &cobra.Command{
		Use: "status [INSTANCE|CID]", Short: "print the status of an instance, or of the swarm",
		Long: `Prints the status of an instance: PENDING, SUCCESS or FAILURE { reason: … }.

Name the instance by its ID, its name or the CID of its pack. If several of your instances
run that pack, form prints one "ID STATUS" line for each. The reason for PENDING, any remark
on a SUCCESS, and the state of the instance's copies go to stderr.

The exit code is 0 for every status, even FAILURE. With --watch, the command waits for
SUCCESS or FAILURE, and exits 1 on FAILURE.`,
		Args: argsBetween(0, 1, "at most one INSTANCE or CID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if err := a.runSwarmStatus(cmd.Context()); err != nil {
					return err
				}
				return a.noteFolderApp(cmd.Context())
			}
			return a.runGetStatus(cmd.Context(), args[0], watch)
		},
	}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "wait for SUCCESS or FAILURE; exit 1 on FAILURE")
	return c
}

// newManageGetStatusCommand is form status for instances only.
func newManageGetStatusCommand(a *app) *cobra.Command {
	c := newStatusCommand(a)
	c.Use, c.Short, c.Args = "status INSTANCE|CID", "print PENDING, SUCCESS or FAILURE { reason: … }", argsBetween(1, 1, "one INSTANCE or CID")
	return c
}

func (a *app) runGetStatus(ctx context.Context, arg string, watch bool) (err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	list, err := status.FindByRefOrPack(ctx, c, arg)
	if err != nil {
		return err
	}
	if watch {
		if list, err = await.Status(ctx, c, arg, list); err != nil {
			return err
		}
	}
	for n, i := range list {
		list[n] = guests.WithReasons(ctx, c, variables.RevealIn(c, i))
	}
	_, err = cid.Decode(arg)
	if err := a.printStatus(list, a.askBackupStatuses(ctx, c, list), a.askJobStatuses(ctx, c, list), err == nil); err != nil {
		return err
	}
	a.noteRemedies(ctx, c, list)
	if watch && slices.ContainsFunc(list, func(i api.Instance) bool { return i.Status == api.StatusFailure }) {
		return usererr.ExitStatus(api.ExitFailed)
	}
	return nil
}

// printStatus prints the status of instances. With --json, the result is always a list for a pack,
// and an object for a named instance.
func (a *app) printStatus(list []api.Instance, backups map[string][]api.BackupStatus, jobs map[string][]api.JobStatus, ofPack bool) error {
	type report struct {
		ID           string             `json:"id"`
		Name         string             `json:"name"`
		Pack         string             `json:"pack"`
		Status       string             `json:"status"`
		Reason       string             `json:"reason"`
		Code         codes.Code         `json:"code"`
		Protection   []api.Protection   `json:"protection,omitempty"`
		Backups      []api.BackupStatus `json:"backups,omitempty"`
		Jobs         []api.JobStatus    `json:"jobs,omitempty"`
		Fake         []int              `json:"fake_replicas,omitempty"` // their slots
		Confidential bool               `json:"confidential,omitempty"`
		Simulated    bool               `json:"simulated,omitempty"`
		NewerKernel  string             `json:"newer_kernel,omitempty"`
		Locked       bool               `json:"locked,omitempty"`
	}
	out := make([]report, 0, len(list))
	for _, i := range list {
		fake := lists.Map(status.FakeReplicas(i), func(r api.Replica) int { return r.Slot })
		out = append(out, report{
			i.ID, i.Name, i.Pack, i.Status, i.Reason, i.Code, i.Protection, backups[i.ID], jobs[i.ID], fake, i.Confidential, i.Simulated, i.NewerKernel, i.Locked,
		})
	}
	var v any = out
	if !ofPack {
		v = out[0]
	}
	defer func() {
		a.noteReasons(list)
		for _, i := range list {
			if i.Simulated && ofPack {
				a.p.Note("%s is %s", i.Name, client.Unprotected)
			}
			a.noteAddresses(i)
			a.noteBackups(i, backups[i.ID])
			a.noteJobs(i, jobs[i.ID])
		}
	}()
	return a.p.PrintResult(v, func(w io.Writer) {
		for _, i := range list {
			if len(list) > 1 {
				fmt.Fprintf(w, "%s ", i.ID)
			}
			fmt.Fprintln(w, appinfo.StatusText(i))
		}
	})
}

// noteAddresses tells a person the addresses that ssh and form commit take.
func (a *app) noteAddresses(i api.Instance) {
	for _, r := range i.Replicas {
		if r.Ready && r.Address != nil && !a.p.JSON && cli.IsTerminal(a.stdout) {
			a.p.Note("%s/%d has the address %s on the mesh", i.Name, r.Slot, *r.Address)
		}
	}
}

// noteReasons prints the reasons on stderr. A FAILURE on stdout includes its reason, so that one is
// repeated only if stdout is not a terminal.
func (a *app) noteReasons(list []api.Instance) {
	if a.p.JSON {
		return
	}
	for _, i := range list {
		if i.Reason != "" && (i.Status != api.StatusFailure || !cli.IsTerminal(a.stdout)) {
			a.p.Note("%s: %s", i.Name, advice.FromSentence(i.Reason))
		}
		if hint := status.FailureHint(a.client, i); hint != nil {
			a.p.Note("hint: %s", hint)
		}
		for _, remark := range status.Remarks(i, a.nodeName) {
			a.p.Note("%s", remark.Message())
		}
	}
}

// noteRemedies tells the owner what to do about an instance that is refused or lacks its pack. The
// status is printed already, so a failure is only a warning.
func (a *app) noteRemedies(ctx context.Context, c *client.Client, list []api.Instance) {
	if a.p.JSON {
		return
	}
	for _, i := range list {
		hints, err := status.Hints(ctx, c, i)
		if err != nil {
			a.p.Warn("%v", err)
		}
		for _, hint := range hints {
			a.p.Note("hint: %s", hint)
		}
	}
}

func (a *app) runSwarmStatus(ctx context.Context) error {
	return a.withSwarm(ctx, func(c *client.Client) error {
		s, err := c.API().Status(ctx)
		if err != nil {
			return err
		}
		return a.p.PrintResult(s, func(w io.Writer) {
			cli.Pairs(w, [2]string{"network", networkText(s.Network)}, [2]string{"node", a.nodeName(s.Self)},
				[2]string{"version", s.Version}, [2]string{"nodes", fmt.Sprintf("%d, %d alive", s.Nodes, s.NodesAlive)},
				[2]string{"peers", fmt.Sprint(s.Peers)}, [2]string{"instances", tallyText(s.Instances)},
				[2]string{"replicas", tallyText(s.Replicas)}, [2]string{"VMs here", fmt.Sprint(s.Local)},
				[2]string{"cpus", fmt.Sprintf("%d free of %d", s.Capacity.FreeCPUs, s.Capacity.CPUs)},
				[2]string{"memory", fmt.Sprintf("%s free of %s", phrase.Bytes(s.Capacity.FreeMemory), phrase.Bytes(s.Capacity.Memory))},
				[2]string{"disk", fmt.Sprintf("%s free of %s", phrase.Bytes(s.Capacity.FreeDisk), phrase.Bytes(s.Capacity.Disk))})
		})
	})
}

func tallyText(m map[string]int) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if m[k] > 0 {
			out = append(out, fmt.Sprintf("%d %s", m[k], k))
		}
	}
	return cmp.Or(strings.Join(out, ", "), "none")
}
