package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// historyEntry is one pack in an instance's history.
type historyEntry struct {
	Pack    string   `json:"pack"`
	Running bool     `json:"running"`
	Name    string   `json:"name"`
	Message string   `json:"message"`
	Author  stmt.Key `json:"author"`
	// Others lists the commits on this pack that the instance does not run.
	Others []historyEntry `json:"others,omitempty"`

	parent string // "" if there is none or it is unknown
}

func newManageHistoryCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "history INSTANCE", Short: "list the commits that led to an instance's pack, newest first",
		Long: `Follows the parents of an instance's pack, as far as this machine or the nodes have them.
A pack has a parent if form commit made it from another pack.

Other commits on these packs appear as "kept" above their parent. They are listed if they
were made on this machine, or if a replica ran them within the last week.

This is not a list of all releases. Below the table, the command names the packs that
form manage rollback can return to: those whose disks a later release replaced. A release that
changed only settings keeps the disks, so the pack before it is not named; form pack ls lists
the packs on this machine.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runHistory(cmd.Context(), c, s, i) })
			})
		},
	}
}

func (a *app) runHistory(ctx context.Context, c *client.Client, s *store.Store, i api.Instance) error {
	steps := []historyEntry{}
	for at := i.Pack; at != "" && len(steps) < 1000; {
		st, err := a.readHistoryEntry(ctx, c, s, at)
		if err != nil {
			return err
		}
		st.Running = len(steps) == 0
		steps, at = append(steps, st), st.parent
	}
	disks, err := c.SurveyDisks(ctx, i, false, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	if err := a.addOtherCommits(ctx, c, s, i, disks, steps); err != nil {
		return err
	}
	var rows [][]string
	for _, st := range steps {
		for _, other := range st.Others {
			rows = append(rows, []string{other.Pack, "kept", other.Name, other.Message})
		}
		state := ""
		if st.Running {
			state = "running"
		}
		rows = append(rows, []string{st.Pack, state, st.Name, st.Message})
	}
	err = a.p.PrintResult(steps, func(w io.Writer) { cli.Table(w, []string{"PACK", "STATE", "NAME", "MESSAGE"}, rows) })
	for n, d := range formerReleases(ctx, s, disks.Disks, i.Pack) {
		a.p.Note("to go back to %s, which ran until %s: form manage rollback %s %d", phrase.ShortCID(d.Pack), formatTime(d.Since), i.Name, n+1)
	}
	if n := slices.IndexFunc(steps, func(st historyEntry) bool { return len(st.Others) > 0 }); n >= 0 {
		a.p.Note("to run a kept commit instead: form manage update %s %s", i.Name, steps[n].Others[0].Pack)
	}
	return err
}

// readHistoryEntry describes a pack. For an unavailable pack, the entry has only the CID.
func (a *app) readHistoryEntry(ctx context.Context, c *client.Client, s *store.Store, pack string) (historyEntry, error) {
	st := historyEntry{Pack: pack}
	id, err := cid.Decode(pack)
	if err != nil {
		return st, fmt.Errorf("pack %s: %w", pack, err)
	}
	root, err := s.Pack(ctx, id)
	if errors.Is(err, store.ErrNotFound) { // made on another device
		var holders api.Holders
		if holders, err = c.API().Holders(ctx, pack); err == nil && len(holders.Nodes) > 0 {
			root = c.FindRoot(ctx, s, pack)
		}
	}
	if err != nil {
		return st, fmt.Errorf("pack %s: %w", pack, err)
	}
	if root != nil {
		st.Name, st.Message = root.Name, root.Message
		copy(st.Author[:], root.Author)
		if root.Parent != nil {
			st.parent = root.Parent.String()
		}
	}
	return st, ctx.Err()
}

// addOtherCommits fills in Others of each entry, from the local store and the replicas' disks.
func (a *app) addOtherCommits(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, disks client.DiskSurvey, steps []historyEntry) error {
	local, err := s.List(ctx)
	if err != nil {
		return err
	}
	var packs []string
	packer.SortNewestFirst(local)
	for _, p := range local {
		if p.Kind == "pack" {
			packs = append(packs, p.CID.String())
		}
	}
	for _, d := range formerDisks(disks.Disks, i.Pack) {
		if !slices.Contains(packs, d.Pack) {
			packs = append(packs, d.Pack)
		}
	}
	index := func(pack string) int {
		return slices.IndexFunc(steps, func(st historyEntry) bool { return st.Pack == pack })
	}
	for _, pack := range packs {
		if index(pack) >= 0 {
			continue
		}
		other, err := a.readHistoryEntry(ctx, c, s, pack)
		if err != nil {
			return err
		}
		if n := index(other.parent); n >= 0 {
			steps[n].Others = append(steps[n].Others, other)
		}
	}
	return nil
}
