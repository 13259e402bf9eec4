package main

import (
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
)

func newManageDiskCommand(a *app) *cobra.Command {
	return newGroupCommand("disk", "list and restore the disks of an instance", newManageDiskLsCommand(a), newManageDiskRestoreCommand(a))
}

func newManageDiskLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls INSTANCE", Aliases: []string{"list"}, Short: "list the disks of an instance, in use or set aside",
		Long: `Lists the disks of an instance's replicas on all nodes. A disk is set aside when the owner
replaces it or its replica leaves the node. The node deletes it after a week, or earlier if
it needs the space. PACK is the last pack that ran on the disk; form manage disk restore
restores that pack too.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				if err := c.RequireOwner(i); err != nil {
					return err
				}
				disks, err := c.SurveyDisks(cmd.Context(), i, true, client.SurveyTimeout)
				if err != nil {
					return err
				}
				c.NoteSilentNodes(cmd.Context(), disks)
				return a.p.PrintResult(append([]client.NodeDisk{}, disks.Disks...), func(w io.Writer) { a.writeDisks(w, disks.Disks) })
			})
		},
	}
}

func (a *app) writeDisks(w io.Writer, disks []client.NodeDisk) {
	rows := [][]string{}
	for _, d := range disks {
		used := ""
		if d.Used > 0 {
			used = phrase.Bytes(d.Used)
		}
		rows = append(rows, []string{d.Name, strconv.Itoa(d.Slot), d.State, phrase.Bytes(d.Bytes), used, phrase.ShortCID(d.Pack), a.nodeName(d.Node), formatTime(d.Since), formatTime(d.Until), d.Reason})
	}
	cli.Table(w, []string{"DISK", "REPLICA", "STATE", "SIZE", "USED", "PACK", "NODE", "SINCE", "UNTIL", "REASON"}, rows)
}
