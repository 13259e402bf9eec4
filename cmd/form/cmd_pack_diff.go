package main

import (
	"context"
	"fmt"
	"io"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func newPackDiffCommand(a *app) *cobra.Command {
	var withFiles bool
	c := &cobra.Command{
		Use: "diff FROM TO", Short: "show the differences between two packs",
		Long: `Compares the settings, base and layers of two local packs. It exits 0 whether or not they
differ.`,
		Args: argsBetween(2, 2, "two CIDs or NAMEs"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			return a.runPackDiff(ctx, s, args[0], args[1], withFiles)
		}),
	}
	c.Flags().BoolVar(&withFiles, "files", false, "also list the files that differ, apart from those of the base")
	return c
}

func (a *app) runPackDiff(ctx context.Context, s *store.Store, from, to string, withFiles bool) error {
	var ids [2]cid.Cid
	var roots [2]*rootnode.Root
	for i, arg := range []string{from, to} {
		id, err := a.resolvePack(ctx, s, arg)
		if err != nil {
			return err
		}
		root, err := s.Pack(ctx, id)
		if err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		ids[i], roots[i] = id, root
	}
	d := packer.DiffRoots(ids[0], ids[1], roots[0], roots[1])
	if withFiles {
		var err error
		if d.Files, err = packer.DiffFiles(ctx, s, roots[0], roots[1]); err != nil {
			return err
		}
	}
	return a.p.PrintResult(d, func(w io.Writer) {
		if d.Same {
			fmt.Fprintln(w, "the same pack")
		}
		for _, f := range d.Fields {
			fmt.Fprintf(w, "~ %s: %s -> %s\n", f.Field, f.FromText, f.ToText)
		}
		for _, l := range d.Removed {
			fmt.Fprintf(w, "- layer %s (%s)\n", l.Root, phrase.Bytes(uint64(l.Size)))
		}
		for _, l := range d.Added {
			fmt.Fprintf(w, "+ layer %s (%s)\n", l.Root, phrase.Bytes(uint64(l.Size)))
		}
		fmt.Fprintf(w, "  %s shared\n", phrase.Count(d.Shared, "layer"))
		if d.Files == nil {
			return
		}
		for _, f := range d.Files.List {
			fmt.Fprintf(w, "%s: %q\n", f.Change, f.Path)
		}
		if d.Files.More > 0 {
			fmt.Fprintf(w, "and %d more\n", d.Files.More)
		}
	})
}
