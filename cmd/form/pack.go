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

func newPackCommand(a *app) *cobra.Command {
	ship := newShipCommand(a)
	return newGroupCommand("pack", "build, inspect and share packs",
		newPackValidateCommand(a), newPackBuildCommand(a), ship, newPackLsCommand(a), newPackInspectCommand(a), newPackRmCommand(a), newPackPruneCommand(a),
		newPackDiffCommand(a), newPackPullCommand(a), newPackExportCommand(a), newPackImportCommand(a))
}

// Time limits for getting the store's lock: per attempt, and in total.
const (
	lockTry  = 500 * time.Millisecond
	lockWait = 5 * time.Minute
)

// openStore opens the user's pack store. Several form processes can share it, so a build blocks
// nobody. Older versions lock the store exclusively; openStore waits up to lockWait for them.
func (a *app) openStore(ctx context.Context) (*store.Store, error) {
	d := a.kitDir()
	if err := os.MkdirAll(d.Data, 0o700); err != nil {
		return nil, fmt.Errorf("packs: %w", err)
	}
	for waited := time.Duration(0); ; waited += lockTry {
		// GC runs only when no other process has the store open, so recent images need no grace
		// period.
		s, err := store.Open(store.Config{Dir: d.Store(), Shared: true, Grace: time.Nanosecond, LockWait: lockTry, Logger: a.logger()})
		switch {
		case err == nil:
			return s, nil
		case !errors.Is(err, store.ErrLocked) || waited >= lockWait:
			return nil, fmt.Errorf("open %s: %w", d.Store(), err)
		case waited == 0:
			a.p.Note("another form process is using the pack store; waiting at most %s", lockWait)
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
}

func (a *app) withStore(ctx context.Context, f func(*store.Store) error) (err error) {
	s, err := a.openStore(ctx)
	if err != nil {
		return err
	}
	defer closeKeepingError(s, &err)
	return f(s)
}

// resolvePack returns the pack that arg names: by its CID, a prefix of its CID, or a unique name.
func resolvePack(ctx context.Context, s *store.Store, arg string) (cid.Cid, error) {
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
		e := cli.Errorf(api.ExitNotFound, "no pack %q on this machine", arg)
		if near := spell.Nearest(arg, all); near != "" {
			e.Hint("did you mean %s?", near)
		}
		return cid.Undef, e.Hint("to list the packs and bases: form pack ls, form base ls")
	}
	var b strings.Builder
	sortNewestFirst(found)
	fmt.Fprintf(&b, "%q matches %d packs, newest first:", arg, len(found))
	for _, i := range found {
		fmt.Fprintf(&b, "\n  %s  %s  %s ago", i.CID, i.Kind, ageText(i.Added))
	}
	e := cli.Errorf(api.ExitUsage, "%s", b.String()).Hint("use the CID")
	if len(found) > defaultKeepPacks {
		e.Hint("to keep the newest %d of each name and remove the rest: form pack prune", defaultKeepPacks)
	}
	return cid.Undef, e
}

func countText(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// findMisnamed finds a file that an editor saved under a variant of the name, such as Formfile.txt
// or formfile.
func findMisnamed(file string) string {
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

// readFormfileText reads at most one byte more than a Formfile may have.
func readFormfileText(file string) ([]byte, error) {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		if other := findMisnamed(file); other != "" {
			return nil, cli.Errorf(api.ExitNotFound, "%s does not exist, but %s does", file, other).
				Hint("some editors add an extension or change the case: mv %s %s", other, file)
		}
		return nil, cli.Errorf(api.ExitNotFound, "%s does not exist", file).
			Hint("use -f to name another Formfile or a Dockerfile, or write one: see docs/tutorial.md")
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

func newPackLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list the packs on this machine", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.listStore(cmd.Context(), s, "pack") })
		},
	}
}

// storeRow is one row of form pack ls and form base ls.
type storeRow struct {
	CID      string   `json:"cid"`
	Kind     string   `json:"kind"`
	Name     string   `json:"name"`
	Base     string   `json:"base,omitempty"`
	Image    string   `json:"image,omitempty"`
	Size     int64    `json:"size_bytes"`
	Complete bool     `json:"complete"`
	Added    string   `json:"added_at"`
	Names    []string `json:"names,omitempty"`

	age string // time since Added, for the table
}

func (a *app) listStore(ctx context.Context, s *store.Store, kind string) error {
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	sortNewestFirst(list)
	slices.SortStableFunc(list, func(x, y store.Info) int { return strings.Compare(x.Name, y.Name) })
	names, err := s.Names()
	if err != nil {
		return err
	}
	out := []storeRow{}
	for _, i := range list {
		if i.Kind != kind {
			continue
		}
		st := storeRow{CID: i.CID.String(), Kind: i.Kind, Name: i.Name, Size: i.Size, Complete: i.Complete, Added: formatTime(&i.Added), age: ageText(i.Added)}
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
		if slices.ContainsFunc(out, func(st storeRow) bool { return st.Image != "" }) {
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

func newPackInspectCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "inspect CID|NAME", Short: "show the settings and layers of a pack or base", Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPackInspect(cmd.Context(), s, args[0]) })
		},
	}
}

func (a *app) runPackInspect(ctx context.Context, s *store.Store, arg string) error {
	id, err := resolvePack(ctx, s, arg)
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

func newPackRmCommand(a *app) *cobra.Command {
	force := false
	c := &cobra.Command{
		Use: "rm CID|NAME...", Aliases: []string{"remove"}, Short: "remove packs from this machine",
		Long: `Removes packs or bases from your local store and frees their space. The swarm keeps its
copies. A base that a local pack needs is removed only together with that pack, or with
--force.`,
		Args: argsBetween(1, -1, "one or more CIDs or NAMEs"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withStore(cmd.Context(), func(s *store.Store) error { return a.runPackRm(cmd.Context(), s, args, force) })
		},
	}
	c.Flags().BoolVar(&force, "force", false, "remove a base even if local packs need it; those packs become incomplete")
	return c
}

func (a *app) runPackRm(ctx context.Context, s *store.Store, args []string, force bool) error {
	var gone []cid.Cid
	for _, arg := range args {
		id, err := resolvePack(ctx, s, arg)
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
		if err := refuseNeededBases(list, gone); err != nil {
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

// freeSpace deletes the images that no local pack needs.
func (a *app) freeSpace(ctx context.Context, s *store.Store) error {
	freed, err := s.GC(ctx, nil)
	if errors.Is(err, store.ErrInUse) {
		a.p.Note("another form process is using the pack store; when it has finished, form pack prune frees the space")
		return nil
	}
	if err != nil {
		return err
	}
	a.p.Note("freed %s", cli.Bytes(uint64(freed)))
	return nil
}

// refuseNeededBases fails if gone includes the base of a pack that stays.
func refuseNeededBases(list []store.Info, gone []cid.Cid) error {
	for _, i := range list {
		if i.Base.Defined() && slices.Contains(gone, i.Base) && !slices.Contains(gone, i.CID) {
			return cli.Errorf(api.ExitFailed, "%s is the base of the local pack %s (%s)", i.Base, i.Name, i.CID).
				Hint("to remove the pack too: form pack rm %s %s", i.Base, i.CID).Hint("to remove only the base, add --force")
		}
	}
	return nil
}
