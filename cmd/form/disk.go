package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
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
			return a.withWholeInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				if err := a.requireOwner(i); err != nil {
					return err
				}
				disks, err := a.surveyDisks(cmd.Context(), c, i, true, surveyTimeout)
				if err != nil {
					return err
				}
				a.noteSilentNodes(disks)
				return a.p.Answer(append([]nodeDisk{}, disks.disks...), func(w io.Writer) { a.writeDisks(w, disks.disks) })
			})
		},
	}
}

// noteSilentNodes names the nodes whose disks are missing from a survey.
func (a *app) noteSilentNodes(s diskSurvey) {
	for _, n := range s.silent {
		a.p.Note("node %s does not answer; it may have more disks", a.nodeName(n))
	}
	for _, n := range s.outdated {
		a.p.Note("node %s runs an older version of formd, which does not set disks aside", a.nodeName(n))
	}
}

func (a *app) writeDisks(w io.Writer, disks []nodeDisk) {
	rows := [][]string{}
	for _, d := range disks {
		used := ""
		if d.Used > 0 {
			used = cli.Bytes(d.Used)
		}
		rows = append(rows, []string{d.Name, strconv.Itoa(d.Slot), d.State, cli.Bytes(d.Bytes), used, shortCID(d.Pack), a.nodeName(d.Node), formatTime(d.Since), formatTime(d.Until), d.Reason})
	}
	cli.Table(w, []string{"DISK", "REPLICA", "STATE", "SIZE", "USED", "PACK", "NODE", "SINCE", "UNTIL", "REASON"}, rows)
}

// inspectedInstance adds the details that only the owner may see.
type inspectedInstance struct {
	api.Instance
	Disks []nodeDisk `json:"disks,omitempty"`
}

// inspectInstance adds the disks if the user owns the instance. It skips nodes that do not answer.
func (a *app) inspectInstance(ctx context.Context, c *swarm.Conn, i api.Instance) (inspectedInstance, error) {
	out := inspectedInstance{Instance: i}
	if a.requireOwner(i) != nil {
		return out, nil
	}
	disks, err := a.surveyDisks(ctx, c, i, true, briefSurveyTimeout)
	out.Disks = disks.disks
	return out, err
}

func (a *app) writeSetAsideDisks(w io.Writer, i inspectedInstance) {
	aside := slices.DeleteFunc(slices.Clone(i.Disks), func(d nodeDisk) bool { return d.State != api.DiskAside })
	if len(aside) == 0 {
		return
	}
	fmt.Fprintf(w, "\ndisks that are set aside; to restore the latest with its pack: form manage disk restore %s\n", i.Name)
	a.writeDisks(w, aside)
}
