package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

// inUseTimeout limits the time to ask the swarm which packs are running.
const inUseTimeout = 10 * time.Second

type pruneOptions struct {
	keep   int
	dryRun bool
}

func newPackPruneCommand(a *app) *cobra.Command {
	o := pruneOptions{keep: packer.DefaultKeep}
	c := &cobra.Command{
		Use: "prune", Short: "remove unused packs from this machine",
		Long: fmt.Sprintf(`Removes packs from your local store and frees their space. It keeps the newest packs of each
name (--keep, default %d) and, if the swarm is reachable, the packs that your instances run.

It also removes the cached build steps and image layers that no remaining pack uses. Bases
stay, and the nodes of the swarm keep their packs.`, packer.DefaultKeep),
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.keep < 0 {
				return usererr.Errorf(api.ExitUsage, "--keep must be 0 or more, not %d", o.keep)
			}
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPrune(cmd.Context(), s, o) })
		},
	}
	c.Flags().IntVar(&o.keep, "keep", o.keep, "how many packs of each name to keep")
	c.Flags().BoolVar(&o.dryRun, "dry-run", false, "list what would be removed, and remove nothing")
	return c
}

type prunedPack struct {
	CID   string `json:"cid"`
	Name  string `json:"name"`
	Added string `json:"added_at"`
}

func (a *app) runPrune(ctx context.Context, s *store.Store, o pruneOptions) error {
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	old := surplusPacks(list, o.keep)
	if len(old) > 0 {
		running, err := a.runningPacks(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			a.p.Note("cannot ask the swarm which packs are running, so only the newest %d of each name stay: %v", o.keep, err)
		}
		old = slices.DeleteFunc(old, func(i store.Info) bool { return running[i.CID.String()] })
	}
	out := []prunedPack{}
	for _, i := range old {
		if !o.dryRun {
			if err := s.Remove(ctx, i.CID); err != nil && !errors.Is(err, store.ErrNotFound) {
				return fmt.Errorf("%s: %w", i.CID, err)
			}
		}
		out = append(out, prunedPack{i.CID.String(), i.Name, phrase.Time(&i.Added)})
	}
	if !o.dryRun {
		if err := a.freeSpace(ctx, s); err != nil {
			return err
		}
		if err := a.packer(s).Prune(ctx, oldestPack(list, old)); err != nil {
			return err
		}
	}
	return answerEach(a, out, func(p prunedPack) string { return p.CID + "  " + p.Name })
}

// surplusPacks lists all but the newest keep packs of each name. The parent of a commit gets no
// special treatment, because only form pack history needs it.
func surplusPacks(list []store.Info, keep int) []store.Info {
	packs := slices.DeleteFunc(slices.Clone(list), func(i store.Info) bool { return i.Kind != "pack" })
	packer.SortNewestFirst(packs)
	seen := map[string]int{}
	return slices.DeleteFunc(packs, func(i store.Info) bool {
		seen[i.Name]++
		return seen[i.Name] <= keep
	})
}

// oldestPack returns when the oldest remaining pack was added, or the zero time if none remains.
func oldestPack(list, gone []store.Info) time.Time {
	var oldest time.Time
	for _, i := range list {
		removed := slices.ContainsFunc(gone, func(g store.Info) bool { return g.CID == i.CID })
		if i.Kind == "pack" && !removed && (oldest.IsZero() || i.Added.Before(oldest)) {
			oldest = i.Added
		}
	}
	return oldest
}

func (a *app) runningPacks(ctx context.Context) (running map[string]bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, inUseTimeout)
	defer cancel()
	owner, err := a.ownerKey()
	if err != nil {
		return nil, err
	}
	c, err := a.connect(ctx)
	if err != nil {
		return nil, err
	}
	list, err := c.API().Instances(ctx, &owner)
	running = map[string]bool{}
	for _, i := range list {
		running[i.Pack] = true
		for _, r := range i.Replicas {
			running[r.Pack] = true
		}
	}
	return running, err
}
