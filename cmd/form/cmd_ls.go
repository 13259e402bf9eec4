package main

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

type lsOptions struct{ all, attention bool }

func newLsCommand(a *app) *cobra.Command {
	var o lsOptions
	c := &cobra.Command{
		Use: "ls", Short: "list instances", Args: noArgs(),
		Long: `Lists your instances. If any has copies, three more columns describe the least protected replica of
each. COPIES counts those in step, with the holder's own. TAKEOVER tells whether a standby would
take over by itself. AT RISK is what the death of the holder would lose now of the writes that
programs have synced.

With --attention, the command lists what needs attention in your instances and in the nodes, gravest
first, with the next steps. The exit code is 0 even if it finds something.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.attention && o.all {
				return usererr.Errorf(api.ExitUsage, "--attention lists only your own instances").Hint("omit --all")
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if o.attention {
					return a.runAttention(cmd.Context(), c)
				}
				return a.runLs(cmd.Context(), c, o)
			})
		},
	}
	c.Flags().BoolVarP(&o.all, "all", "a", false, "include other owners' instances")
	c.Flags().BoolVar(&o.attention, "attention", false, "list what needs attention instead, with remedies")
	return c
}

func (a *app) runLs(ctx context.Context, c *client.Client, o lsOptions) (err error) {
	var owner *stmt.Key // nil means all owners
	if !o.all {
		if owner, err = c.OwnerFilter(); err != nil {
			return err
		}
		o.all = owner == nil
	}
	list, err := status.ListInstances(ctx, c, owner)
	if err != nil {
		return err
	}
	if len(list) == 0 && owner != nil {
		if why := c.RemovalNotice(ctx, *owner); why != nil {
			a.p.Note("%s", why)
		}
	}
	if why := c.AloneNotice(ctx); why != nil {
		a.p.Warn("%s", why)
	}
	if !a.p.JSON {
		defer a.noteShortages(list)
	} else {
		list = lists.Map(list, func(i api.Instance) api.Instance { return variables.RevealIn(c, i) })
	}
	header := []string{"NAME", "ID", "STATUS", "READY", "PACK", "NODES"}
	if o.all {
		header = append(header, "OWNER")
	}
	withCopies := slices.ContainsFunc(list, hasCopiedData)
	if withCopies {
		header = append(header, copiesHeader...)
	}
	withConfidential := slices.ContainsFunc(list, func(i api.Instance) bool { return i.Confidential })
	if withConfidential {
		header = append(header, "CONFIDENTIAL")
	}
	withSleep := slices.ContainsFunc(list, func(i api.Instance) bool { return i.Spec.Sleep != 0 || i.Spec.Paused })
	if withSleep {
		header = append(header, "SLEEP", "LAST WOKEN BY")
	}
	return answerTable(a, list, header, func(i api.Instance) []string {
		row := []string{i.Name, i.ID, i.Status, appinfo.ReadinessText(i), phrase.ShortCID(i.Pack), a.nodesOf(i)}
		if o.all {
			row = append(row, i.Owner.Short())
		}
		if withCopies {
			row = append(row, copiesCells(i)...)
		}
		if withConfidential {
			row = append(row, confidentialText(i))
		}
		if withSleep {
			row = append(row, sleepCells(i)...)
		}
		return row
	})
}

func sleepCells(i api.Instance) []string {
	state, by := textIf(i.Spec.Sleep != 0 && i.Desired.Phase != string(appspec.PhaseStopped), "awake"), ""
	asleep := lists.Count(i.Replicas, func(r api.Replica) bool { return r.Asleep })
	if i.Spec.Paused {
		state = "paused"
	} else if asleep > 0 {
		state = textIf(asleep < len(i.Replicas), strconv.Itoa(asleep)+" ") + "asleep"
	}
	for _, r := range i.Replicas {
		by = cmp.Or(by, r.WokenBy)
	}
	return []string{state, by}
}

func (a *app) nodesOf(i api.Instance) string {
	names := lists.Map(i.Replicas, func(r api.Replica) string { return a.nodeName(r.Node) })
	return strings.Join(lists.Unique(names), " ")
}

// noteShortages prints the reason for each SUCCESS that has fewer ready replicas than desired.
func (a *app) noteShortages(list []api.Instance) {
	for _, i := range list {
		if i.Status == api.StatusSuccess && i.Reason != "" && i.Desired.Phase != string(appspec.PhaseStopped) &&
			i.Spec.Partition != appspec.PartitionFence && appinfo.CountReadySlots(i, i.Pack) < i.Desired.Replicas {
			a.p.Note("%s: %s", i.Name, advice.FromSentence(i.Reason))
		}
	}
}
