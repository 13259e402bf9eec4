package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/spell"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func newPack(a *app) *cobra.Command {
	ship := newShip(a)
	return group("pack", "make, look at and share Formpacks",
		newValidate(a), newBuild(a), ship, newPackLs(a), newPackInspect(a), newPackRm(a), newPackPrune(a),
		newPackDiff(a), newPull(a), newExport(a), newImport(a))
}

// How long another form may have the packs: one try, and all tries.
const (
	lockTry  = 500 * time.Millisecond
	lockWait = 5 * time.Minute
)

// openStore opens this user's own packs. Forms take turns in them, so a build holds
// nobody up. A form of a version that keeps the store to itself is waited for, up to
// lockWait.
func (a *app) openStore(ctx context.Context) (*store.Store, error) {
	d := a.dir()
	if err := os.MkdirAll(d.Data, 0o700); err != nil {
		return nil, fmt.Errorf("packs: %w", err)
	}
	for waited := time.Duration(0); ; waited += lockTry {
		// GC runs only while no other form is here, so no build is under way that
		// young images would have to be kept for.
		s, err := store.Open(store.Config{Dir: d.Store(), Shared: true, Grace: time.Nanosecond, LockWait: lockTry, Logger: a.logger()})
		switch {
		case err == nil:
			return s, nil
		case !errors.Is(err, store.ErrLocked) || waited >= lockWait:
			return nil, fmt.Errorf("open %s: %w", d.Store(), err)
		case waited == 0:
			a.p.Note("another form is working on the packs here; waiting for it, at most %s", lockWait)
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
}

// withStore opens the store for f.
func (a *app) withStore(ctx context.Context, f func(*store.Store) error) (err error) {
	s, err := a.openStore(ctx)
	if err != nil {
		return err
	}
	defer closing(s, &err)
	return f(s)
}

// packID is a CID as the user wrote it, or the one pack of that name.
func packID(ctx context.Context, s *store.Store, arg string) (cid.Cid, error) {
	if id, err := cid.Decode(arg); err == nil {
		return id, nil
	}
	list, err := s.List(ctx)
	if err != nil {
		return cid.Undef, err
	}
	var found []store.Info
	var all []string
	for _, i := range list {
		all = append(all, i.Name)
		if i.Name == arg || len(arg) >= 8 && strings.HasPrefix(i.CID.String(), arg) {
			found = append(found, i)
		}
	}
	switch len(found) {
	case 1:
		return found[0].CID, nil
	case 0:
		e := cli.Errorf(api.ExitNotFound, "no pack %q here", arg)
		if near := spell.Nearest(arg, all); near != "" {
			e.Hint("did you mean %s?", near)
		}
		return cid.Undef, e.Hint("what is here: form pack ls, form base ls")
	}
	var b strings.Builder
	newestFirst(found)
	fmt.Fprintf(&b, "%q may be any of %d packs, newest first:", arg, len(found))
	for _, i := range found {
		fmt.Fprintf(&b, "\n  %s  %s  %s ago", i.CID, i.Kind, age(i.Added))
	}
	e := cli.Errorf(api.ExitUsage, "%s", b.String()).Hint("use the CID")
	if len(found) > keepPacks {
		e.Hint("to keep the newest %d of each name and remove the rest: form pack prune", keepPacks)
	}
	return cid.Undef, e
}

func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// savedAs finds the file that an editor has made of the name: Formfile.txt, formfile.
func savedAs(file string) string {
	entries, err := os.ReadDir(filepath.Dir(file))
	if err != nil {
		return ""
	}
	for _, e := range entries {
		name := strings.ToLower(e.Name())
		if want := strings.ToLower(filepath.Base(file)); !e.IsDir() && (name == want || name == want+".txt") {
			return filepath.Join(filepath.Dir(file), e.Name())
		}
	}
	return ""
}

// readFormfileText reads at most one byte more than the language allows.
func readFormfileText(file string) ([]byte, error) {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		if other := savedAs(file); other != "" {
			return nil, cli.Errorf(api.ExitNotFound, "%s does not exist, but %s does", file, other).
				Hint("some editors add an ending or change the case: mv %s %s", other, file)
		}
		return nil, cli.Errorf(api.ExitNotFound, "%s does not exist", file).
			Hint("name another or a Dockerfile with -f FILE, or write one: docs/examples/hello-server/Formfile shows how")
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, formfile.MaxFileBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return b, nil
}

func newPackLs(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list the packs here", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.listStore(cmd.Context(), s, "pack") })
		},
	}
}

// stored is one line of pack ls and base ls.
type stored struct {
	CID      string   `json:"cid"`
	Kind     string   `json:"kind"`
	Name     string   `json:"name"`
	Base     string   `json:"base,omitempty"`
	Image    string   `json:"image,omitempty"`
	Size     int64    `json:"size_bytes"`
	Complete bool     `json:"complete"`
	Added    string   `json:"added_at"`
	Names    []string `json:"names,omitempty"`

	age string // of Added, for people
}

func (a *app) listStore(ctx context.Context, s *store.Store, kind string) error {
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	newestFirst(list)
	slices.SortStableFunc(list, func(x, y store.Info) int { return strings.Compare(x.Name, y.Name) })
	names, err := s.Names()
	if err != nil {
		return err
	}
	out := []stored{}
	for _, i := range list {
		if i.Kind != kind {
			continue
		}
		st := stored{CID: i.CID.String(), Kind: i.Kind, Name: i.Name, Size: i.Size, Complete: i.Complete, Added: since(&i.Added), age: age(i.Added)}
		if i.Base.Defined() {
			st.Base = i.Base.String()
		}
		if kind == "pack" && i.Complete {
			root, err := s.Pack(ctx, i.CID)
			if err != nil {
				a.p.Warn("pack %s cannot be read: %v", i.CID, err)
			} else {
				st.Image = root.Run.Image
			}
		}
		for _, n := range names {
			if n.CID == i.CID {
				st.Names = append(st.Names, n.Name)
			}
		}
		out = append(out, st)
	}
	return a.p.Answer(out, func(w io.Writer) {
		header := []string{"NAME", "CID", "SIZE", "STATE", "AGE"}
		if slices.ContainsFunc(out, func(st stored) bool { return st.Image != "" }) {
			header = append(header, "IMAGE")
		}
		var rows [][]string
		for _, st := range out {
			state := "complete"
			if !st.Complete {
				state = "incomplete"
			}
			name := st.Name
			if kind == "base" && len(st.Names) > 0 {
				name = strings.Join(st.Names, " ")
			}
			image, _, _ := strings.Cut(st.Image, "@")
			rows = append(rows, []string{name, st.CID, cli.Bytes(uint64(st.Size)), state, st.age, image}[:len(header)])
		}
		cli.Table(w, header, rows)
	})
}

func newPackInspect(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "inspect CID|NAME", Short: "what a pack or base is made of", Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPackInspect(cmd.Context(), s, args[0]) })
		},
	}
}

func (a *app) runPackInspect(ctx context.Context, s *store.Store, arg string) error {
	id, err := packID(ctx, s, arg)
	if err != nil {
		return err
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		base, berr := s.Base(ctx, id)
		if berr != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		return a.answerRoot(id, base, nil)
	}
	return a.answerRoot(id, nil, root)
}

func newPackRm(a *app) *cobra.Command {
	force := false
	c := &cobra.Command{
		Use: "rm CID|NAME...", Aliases: []string{"remove"}, Short: "remove packs from this machine",
		Long: `Removes packs or bases from this user's own store and frees their space. What
the swarm holds is not touched. A base that a pack here needs stays, unless the
pack goes too or with --force.`,
		Args: argsBetween(1, -1, "one CID or NAME or more"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPackRm(cmd.Context(), s, args, force) })
		},
	}
	c.Flags().BoolVar(&force, "force", false, "remove bases that packs here need: those packs are incomplete then")
	return c
}

func (a *app) runPackRm(ctx context.Context, s *store.Store, args []string, force bool) error {
	var gone []cid.Cid
	for _, arg := range args {
		id, err := packID(ctx, s, arg)
		if err != nil {
			return err
		}
		if !slices.Contains(gone, id) {
			gone = append(gone, id)
		}
	}
	if !force {
		list, err := s.List(ctx)
		if err != nil {
			return err
		}
		if err := needed(list, gone); err != nil {
			return err
		}
	}
	ids := []string{}
	for _, id := range gone {
		if err := s.Remove(ctx, id); err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		ids = append(ids, id.String())
	}
	if err := a.freeSpace(ctx, s); err != nil {
		return err
	}
	return a.p.Answer(ids, func(w io.Writer) { fmt.Fprintln(w, strings.Join(ids, "\n")) })
}

// freeSpace deletes the images that no pack here needs.
func (a *app) freeSpace(ctx context.Context, s *store.Store) error {
	freed, err := s.GC(ctx, nil)
	if errors.Is(err, store.ErrInUse) {
		a.p.Note("another form is working on the packs here; when it is done, form pack prune frees the space")
		return nil
	}
	if err != nil {
		return err
	}
	a.p.Note("freed %s", cli.Bytes(uint64(freed)))
	return nil
}

// needed refuses the removal of a base that a pack which stays is built on.
func needed(list []store.Info, gone []cid.Cid) error {
	for _, i := range list {
		if i.Base.Defined() && slices.Contains(gone, i.Base) && !slices.Contains(gone, i.CID) {
			return cli.Errorf(api.ExitFailed, "%s is the base of the pack %s (%s) here", i.Base, i.Name, i.CID).
				Hint("remove the pack too: form pack rm %s %s", i.Base, i.CID).Hint("or the base alone: --force")
		}
	}
	return nil
}
