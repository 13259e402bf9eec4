package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/store"
)

// keepPacks is how many packs of each name prune keeps unless told otherwise.
const keepPacks = 3

// inUseWait is how long prune asks the swarm which packs run.
const inUseWait = 10 * time.Second

type pruneOptions struct {
	keep   int
	dryRun bool
}

func newPackPrune(a *app) *cobra.Command {
	o := pruneOptions{keep: keepPacks}
	c := &cobra.Command{
		Use: "prune", Short: "remove packs that nothing uses from this machine",
		Long: fmt.Sprintf(`Removes packs from this user's own store and frees their space, and that of cached
build steps that no kept pack was made with. It keeps the newest packs of each name
(--keep, default %d), and the packs that your instances run if the swarm can be
asked. Bases stay; layers of images that no kept pack has are pulled again when needed.
The nodes of the swarm keep their packs.`, keepPacks),
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.keep < 0 {
				return cli.Errorf(api.ExitUsage, "--keep takes a number from 0, not %d", o.keep)
			}
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPrune(cmd.Context(), s, o) })
		},
	}
	c.Flags().IntVar(&o.keep, "keep", o.keep, "how many packs of each name to keep")
	c.Flags().BoolVar(&o.dryRun, "dry-run", false, "list what would be removed, and remove nothing")
	return c
}

// pruned is one line of prune's answer.
type pruned struct {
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
			a.p.Note("the swarm cannot be asked which packs run, so only the newest %d of each name stay: %v", o.keep, err)
		}
		old = slices.DeleteFunc(old, func(i store.Info) bool { return running[i.CID.String()] })
	}
	out := []pruned{}
	for _, i := range old {
		if !o.dryRun {
			if err := s.Remove(ctx, i.CID); err != nil && !errors.Is(err, store.ErrNotFound) {
				return fmt.Errorf("%s: %w", i.CID, err)
			}
		}
		out = append(out, pruned{i.CID.String(), i.Name, since(&i.Added)})
	}
	if !o.dryRun {
		if err := a.freeSpace(ctx, s); err != nil {
			return err
		}
		if err := a.pruneImageCache(s); err != nil {
			return err
		}
		if err := a.pruneSteps(ctx, oldestPack(list, old)); err != nil {
			return err
		}
	}
	return a.p.Answer(out, func(w io.Writer) {
		for _, p := range out {
			fmt.Fprintf(w, "%s  %s\n", p.CID, p.Name)
		}
	})
}

// surplusPacks lists the packs beyond the newest keep of each name. A pack that
// another one was committed from counts like any other: only history names it.
func surplusPacks(list []store.Info, keep int) []store.Info {
	packs := slices.DeleteFunc(slices.Clone(list), func(i store.Info) bool { return i.Kind != "pack" })
	newestFirst(packs)
	seen := map[string]int{}
	return slices.DeleteFunc(packs, func(i store.Info) bool {
		seen[i.Name]++
		return seen[i.Name] <= keep
	})
}

// oldestPack is when the oldest pack was added that stays; zero: none stays.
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

// runningPacks is the packs of this owner's instances.
func (a *app) runningPacks(ctx context.Context) (running map[string]bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, inUseWait)
	defer cancel()
	owner, err := a.owner()
	if err != nil {
		return nil, err
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer closing(c, &err)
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

func newestFirst(list []store.Info) {
	slices.SortStableFunc(list, func(x, y store.Info) int { return y.Added.Compare(x.Added) })
}

// age is how long ago t was, in its largest unit.
func age(t time.Time) string {
	switch d := max(time.Since(t), 0); {
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	default:
		return fmt.Sprintf("%d days", int(d.Hours()/24))
	}
}
