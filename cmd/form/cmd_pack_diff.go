package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/store"
)

type packDiff struct {
	From    string        `json:"from"`
	To      string        `json:"to"`
	Same    bool          `json:"same"`
	Fields  []fieldChange `json:"fields"`
	Added   []diffLayer   `json:"layers_added"`
	Removed []diffLayer   `json:"layers_removed"`
	Shared  int           `json:"layers_shared"`
}

type fieldChange struct {
	Field string `json:"field"`
	From  string `json:"from"`
	To    string `json:"to"`
}

type diffLayer struct {
	Root string `json:"root"`
	Size int64  `json:"size_bytes"`
}

func newPackDiffCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "diff FROM TO", Short: "show the differences between two packs",
		Long: `Compares the settings, base and layers of two local packs. It exits 0 whether or not they
differ.`,
		Args: argsBetween(2, 2, "two CIDs or NAMEs"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPackDiff(cmd.Context(), s, args[0], args[1]) })
		},
	}
}

func (a *app) runPackDiff(ctx context.Context, s *store.Store, from, to string) error {
	var ids [2]cid.Cid
	var roots [2]*store.Root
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
	d := diffPacks(roots[0], roots[1])
	d.From, d.To = ids[0].String(), ids[1].String()
	d.Same = ids[0] == ids[1]
	return a.p.PrintResult(d, func(w io.Writer) {
		if d.Same {
			fmt.Fprintln(w, "the same pack")
		}
		for _, f := range d.Fields {
			fmt.Fprintf(w, "~ %s: %s -> %s\n", f.Field, f.From, f.To)
		}
		for _, l := range d.Removed {
			fmt.Fprintf(w, "- layer %s (%s)\n", l.Root, phrase.Bytes(uint64(l.Size)))
		}
		for _, l := range d.Added {
			fmt.Fprintf(w, "+ layer %s (%s)\n", l.Root, phrase.Bytes(uint64(l.Size)))
		}
		fmt.Fprintf(w, "  %s shared\n", phrase.Count(d.Shared, "layer"))
	})
}

func diffPacks(x, y *store.Root) packDiff {
	d := packDiff{Fields: []fieldChange{}, Added: []diffLayer{}, Removed: []diffLayer{}}
	fx, fy := packFields(x), packFields(y)
	for i := range fx {
		if fx[i][1] != fy[i][1] {
			d.Fields = append(d.Fields, fieldChange{fx[i][0], fx[i][1], fy[i][1]})
		}
	}
	has := func(list []store.Entry, e store.Entry) bool {
		return slices.ContainsFunc(list, func(o store.Entry) bool { return o.Root == e.Root })
	}
	for _, e := range y.Layers {
		if has(x.Layers, e) {
			d.Shared++
		} else {
			d.Added = append(d.Added, diffLayer{e.Root.String(), e.Size})
		}
	}
	for _, e := range x.Layers {
		if !has(y.Layers, e) {
			d.Removed = append(d.Removed, diffLayer{e.Root.String(), e.Size})
		}
	}
	return d
}

// packFields returns the fields that form pack diff compares, in display order.
func packFields(p *store.Root) [][2]string {
	r := redactPack(p).Run
	var users []string
	for _, u := range r.Users {
		users = append(users, fmt.Sprintf("%+v", u))
	}
	health := ""
	if r.Health != nil {
		health = fmt.Sprintf("%+v", *r.Health)
	}
	source := ""
	if p.Source != nil {
		source = fmt.Sprintf("%.8x", []byte(p.Source.Digest))
	}
	return append([][2]string{
		{"name", p.Name}, {"description", p.Description}, {"base", p.Base.String()}, {"author", authorOf(p.Author)},
		{"vcpu", fmt.Sprint(r.VCPU)}, {"memory", phrase.Bytes(r.MemoryBytes)}, {"disk", phrase.Bytes(r.DiskBytes)},
		{"users", strings.Join(users, " ")}, {"env", fmt.Sprintf("%v", r.Env)}, {"workdir", r.Workdir},
		{"entrypoint", quoteArgs(r.Entrypoint)}, {"expose", fmt.Sprintf("%v", r.Expose)}, {"health", health},
		{"restart", r.Restart}, {"init", r.Init}, {"partition", r.Partition}, {"replicas", fmt.Sprint(r.Replicas)},
		{"gpu", fmt.Sprintf("%v", r.GPU)}, {"labels", labelsOf(r)}, {"source", source},
	}, r.Settings.Pairs()...)
}
