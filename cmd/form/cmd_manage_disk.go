package main

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/crdt/stmt"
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
				return a.p.PrintResult(append([]nodeDisk{}, disks.disks...), func(w io.Writer) { a.writeDisks(w, disks.disks) })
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
			used = phrase.Bytes(d.Used)
		}
		rows = append(rows, []string{d.Name, strconv.Itoa(d.Slot), d.State, phrase.Bytes(d.Bytes), used, phrase.ShortCID(d.Pack), a.nodeName(d.Node), formatTime(d.Since), formatTime(d.Until), d.Reason})
	}
	cli.Table(w, []string{"DISK", "REPLICA", "STATE", "SIZE", "USED", "PACK", "NODE", "SINCE", "UNTIL", "REASON"}, rows)
}

const (
	// surveyTimeout limits the wait for nodes to list their disks. briefSurveyTimeout applies when
	// the disks are only a part of a command's output.
	surveyTimeout      = 15 * time.Second
	briefSurveyTimeout = 3 * time.Second
	// maxSurveyNodes limits the nodes asked. Nodes that run a replica are always asked.
	maxSurveyNodes = 64
)

type nodeDisk struct {
	Node stmt.Key `json:"node"`
	api.Disk
}

// diskSurvey is what the nodes report about an instance's disks.
type diskSurvey struct {
	disks    []nodeDisk
	silent   []stmt.Key // did not answer
	outdated []stmt.Key // run a version that deletes a replaced disk at once
}

// surveyDisks asks the nodes that run a replica for their disks. With everywhere, it also asks
// other live nodes, which may have run one before. Older versions of formd answer "no such
// endpoint".
func (a *app) surveyDisks(ctx context.Context, c *swarm.Conn, i api.Instance, everywhere bool, limit time.Duration) (diskSurvey, error) {
	var nodes []stmt.Key
	for _, r := range i.Replicas {
		if !slices.Contains(nodes, r.Node) {
			nodes = append(nodes, r.Node)
		}
	}
	if everywhere {
		all, err := c.API().Nodes(ctx)
		if err != nil {
			return diskSurvey{}, err
		}
		for _, n := range all {
			if n.Live == "alive" && !slices.Contains(nodes, n.Key) && len(nodes) < maxSurveyNodes {
				nodes = append(nodes, n.Key)
			}
		}
	}
	var mu sync.Mutex
	var out diskSurvey
	ask, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(16)
	for _, n := range nodes {
		g.Go(func() error {
			list, err := disksOn(ask, c, n, i.ID)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil && strings.Contains(err.Error(), "no such endpoint"):
				out.outdated = append(out.outdated, n)
			case err != nil:
				out.silent = append(out.silent, n)
			}
			for _, d := range list {
				out.disks = append(out.disks, nodeDisk{n, d})
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return out, err
	}
	slices.SortFunc(out.disks, func(x, y nodeDisk) int {
		return cmp.Or(cmp.Compare(x.Slot, y.Slot), -cmp.Compare(x.State, y.State), -compareTimes(x.Since, y.Since), x.Node.Compare(y.Node))
	})
	return out, ctx.Err()
}

func disksOn(ctx context.Context, c *swarm.Conn, node stmt.Key, instance string) ([]api.Disk, error) {
	n, err := c.APIOf(ctx, node)
	if err != nil {
		return nil, err
	}
	return n.Disks(ctx, instance)
}

func compareTimes(x, y *time.Time) int {
	var a, b time.Time
	if x != nil {
		a = *x
	}
	if y != nil {
		b = *y
	}
	return a.Compare(b)
}

// hasData reports whether a replica may have data on its disk. It assumes so for a node that gave
// no answer.
func (s diskSurvey) hasData() bool {
	return len(s.silent) > 0 || len(s.outdated) > 0 || slices.ContainsFunc(s.disks, func(d nodeDisk) bool {
		return d.State == api.DiskInUse && d.HasData
	})
}

// largestDisk returns the largest size and the largest usage among the disks in use.
func (s diskSurvey) largestDisk() (size, used uint64) {
	for _, d := range s.disks {
		if d.State == api.DiskInUse {
			size, used = max(size, d.Bytes), max(used, d.Used)
		}
	}
	return size, used
}

func (s diskSurvey) largestVolumeDisk() (size uint64) {
	for _, d := range s.disks {
		if d.State == api.DiskVolumes {
			size = max(size, d.Bytes)
		}
	}
	return size
}
