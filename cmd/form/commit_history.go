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
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// step is one pack of an instance's history.
type step struct {
	Pack    string   `json:"pack"`
	Running bool     `json:"running"`
	Name    string   `json:"name"`
	Message string   `json:"message"`
	Author  stmt.Key `json:"author"`
	// Others are commits on this pack that the instance did not go on with.
	Others []step `json:"others,omitempty"`

	parent string // empty: it has none, or it is not known
}

func newHistory(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "history INSTANCE", Short: "the packs an instance came from, the newest first",
		Long: `Follows the parents of the pack that an instance runs, as far as this machine or the
nodes have them. A pack has a parent once "form commit" has made it from another.

Other commits on these packs are listed as "kept", above their parent: those that were
made on this machine, and those that a replica ran within the last week.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWhole(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runHistory(cmd.Context(), c, s, i) })
			})
		},
	}
}

func (a *app) runHistory(ctx context.Context, c *swarm.Conn, s *store.Store, i api.Instance) error {
	steps := []step{}
	for at := i.Pack; at != "" && len(steps) < 1000; {
		st, err := a.readStep(ctx, c, s, at)
		if err != nil {
			return err
		}
		st.Running = len(steps) == 0
		steps, at = append(steps, st), st.parent
	}
	disks, err := a.surveyDisks(ctx, c, i, false, glanceTime)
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
	err = a.p.Answer(steps, func(w io.Writer) { cli.Table(w, []string{"PACK", "STATE", "NAME", "MESSAGE"}, rows) })
	for n, d := range formerReleases(ctx, s, disks.disks, i.Pack) {
		a.p.Note("to go back to %s, which ran until %s: form manage rollback %s %d", shortCID(d.Pack), since(d.Since), i.Name, n+1)
	}
	if n := slices.IndexFunc(steps, func(st step) bool { return len(st.Others) > 0 }); n >= 0 {
		a.p.Note("to run a kept commit instead: form manage update %s %s", i.Name, steps[n].Others[0].Pack)
	}
	return err
}

// readStep describes a pack. Of one that cannot be had it knows the CID alone.
func (a *app) readStep(ctx context.Context, c *swarm.Conn, s *store.Store, pack string) (step, error) {
	st := step{Pack: pack}
	id, err := cid.Decode(pack)
	if err != nil {
		return st, fmt.Errorf("pack %s: %w", pack, err)
	}
	root, err := s.Pack(ctx, id)
	if errors.Is(err, store.ErrNotFound) { // another device has made it
		var holders api.Holders
		if holders, err = c.API().Holders(ctx, pack); err == nil && len(holders.Nodes) > 0 {
			root = a.rootOf(ctx, c, s, pack)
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

// addOtherCommits fills in step.Others, from the local store and from the replicas' disks.
func (a *app) addOtherCommits(ctx context.Context, c *swarm.Conn, s *store.Store, i api.Instance, disks survey, steps []step) error {
	local, err := s.List(ctx)
	if err != nil {
		return err
	}
	var packs []string
	newestFirst(local)
	for _, p := range local {
		if p.Kind == "pack" {
			packs = append(packs, p.CID.String())
		}
	}
	for _, d := range formerDisks(disks.disks, i.Pack) {
		if !slices.Contains(packs, d.Pack) {
			packs = append(packs, d.Pack)
		}
	}
	index := func(pack string) int { return slices.IndexFunc(steps, func(st step) bool { return st.Pack == pack }) }
	for _, pack := range packs {
		if index(pack) >= 0 {
			continue
		}
		other, err := a.readStep(ctx, c, s, pack)
		if err != nil {
			return err
		}
		if n := index(other.parent); n >= 0 {
			steps[n].Others = append(steps[n].Others, other)
		}
	}
	return nil
}
