package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/publish"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/sbom"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

func newPackCommand(a *app) *cobra.Command {
	return newGroupCommand("pack", "build, inspect and share packs",
		newPackValidateCommand(a), newPackBuildCommand(a), newPackHistoryCommand(a),
		newPackLsCommand(a), newPackInspectCommand(a), newPackRmCommand(a), newPackPruneCommand(a),
		newPackDiffCommand(a), newPackSBOMCommand(a), newPackPublishCommand(a), newPackPullCommand(a), newPackExportCommand(a), newPackImportCommand(a))
}

// resolvePack is packer.Resolve. For a name that several packs have, it asks the swarm for the release of that
// instance.
func (a *app) resolvePack(ctx context.Context, s *store.Store, arg string) (cid.Cid, error) {
	id, err := packer.Resolve(ctx, s, arg)
	packs, areSeveral := errors.AsType[*packer.NameError](err)
	list, _ := errors.AsType[*usererr.Error](err)
	if !areSeveral {
		return id, err
	}
	var hint advice.Text
	err = a.withSwarm(ctx, func(c *client.Client) (err error) {
		id, hint, err = publish.ChooseReleased(ctx, c, packs)
		return err
	})
	switch {
	case id.Defined():
		return id, nil
	case err != nil:
		a.logger().Debug("no instance tells which pack is meant", "err", err)
	default:
		list.Hint("%s", hint)
	}
	return cid.Undef, list
}

func newPackLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "list the packs on this machine", Args: noArgs(),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, _ []string) error {
			return a.listStore(ctx, s, "pack")
		}),
	}
}

type storeRow struct {
	CID       string   `json:"cid"`
	Kind      string   `json:"kind"`
	Name      string   `json:"name"`
	Base      string   `json:"base,omitempty"`
	Image     string   `json:"image,omitempty"`
	Size      int64    `json:"size_bytes"`
	Complete  bool     `json:"complete"`
	Published bool     `json:"published,omitempty"`
	Added     string   `json:"added_at"`
	Names     []string `json:"names,omitempty"`

	age string // time since Added, for the table
}

func (a *app) listStore(ctx context.Context, s *store.Store, kind string) error {
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	packer.SortNewestFirst(list)
	slices.SortStableFunc(list, func(x, y store.Info) int { return strings.Compare(x.Name, y.Name) })
	names, err := s.Names()
	if err != nil {
		return err
	}
	published, err := publish.ListLocal(a.packStore())
	if err != nil {
		return err
	}
	out := []storeRow{}
	for _, i := range list {
		if i.Kind != kind {
			continue
		}
		st := storeRow{CID: i.CID.String(), Kind: i.Kind, Name: i.Name, Size: i.Size, Complete: i.Complete, Added: phrase.Time(&i.Added), age: phrase.Age(i.Added)}
		st.Published = published[st.CID]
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
	header := []string{"NAME", "CID", "SIZE", "STATE", "AGE"}
	if slices.ContainsFunc(out, func(st storeRow) bool { return st.Image != "" }) {
		header = append(header, "IMAGE")
	}
	return answerTable(a, out, header, func(st storeRow) []string {
		state := "complete"
		if !st.Complete {
			state = "incomplete"
		} else if st.Published {
			state = "published"
		}
		name := st.Name
		if kind == "base" && len(st.Names) > 0 {
			name = strings.Join(st.Names, " ")
		} else if kind == "base" {
			name = "(" + name + ")" // no name leads to it
		}
		image, _, _ := strings.Cut(st.Image, "@")
		return []string{name, st.CID, phrase.Bytes(uint64(st.Size)), state, st.age, image}[:len(header)]
	})
}

func newPackRmCommand(a *app) *cobra.Command {
	force := false
	c := &cobra.Command{
		Use: "rm CID|NAME...", Short: "remove packs from this machine",
		Long: `Removes packs or bases from your local store and frees their space. The swarm keeps its
copies. A base that a local pack needs is removed only together with that pack, or with
--force.`,
		Args: argsBetween(1, -1, "one or more CIDs or NAMEs"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			return a.runPackRm(ctx, s, args, force)
		}),
	}
	c.Flags().BoolVar(&force, "force", false, "remove a base even if local packs need it; those packs become incomplete")
	return c
}

func (a *app) runPackRm(ctx context.Context, s *store.Store, args []string, force bool) error {
	var gone []cid.Cid
	for _, arg := range args {
		id, err := packer.Resolve(ctx, s, arg)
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
	return a.p.PrintLine(ids, strings.Join(ids, "\n"))
}

func (a *app) freeSpace(ctx context.Context, s *store.Store) error {
	freed, err := s.GC(ctx, nil)
	if errors.Is(err, store.ErrInUse) {
		a.p.Note("another form process is using the pack store; when it has finished, {form pack prune} frees the space")
		return nil
	}
	if err != nil {
		return err
	}
	a.p.Note("freed %s", phrase.Bytes(uint64(freed)))
	return nil
}

// refuseNeededBases fails if gone includes the base of a pack that stays.
func refuseNeededBases(list []store.Info, gone []cid.Cid) error {
	for _, i := range list {
		if i.Base.Defined() && slices.Contains(gone, i.Base) && !slices.Contains(gone, i.CID) {
			return usererr.Errorf(api.ExitFailed, "%s is the base of the local pack %s (%s)", i.Base, i.Name, i.CID).
				Hint("to remove the pack too: {form pack rm %s %s}", i.Base, i.CID).Hint("to remove only the base, add --force")
		}
	}
	return nil
}

func newPackPullCommand(a *app) *cobra.Command {
	var packages bool
	c := &cobra.Command{
		Use: "pull CID|URL", Short: "fetch a pack from the swarm or from an IPFS gateway", Args: argsBetween(1, 1, "one CID or URL"),
		Long: `Fetches a pack with its base, verifies it, and prints its CID. A URL, such as one from form pack
publish, needs no kit and no membership. If a download fails, repeat the command to continue it.`,
		Example: `  form pack pull https://example.org/ipfs/bafyrei...`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.Contains(args[0], "://") {
				return a.withStore(cmd.Context(), func(s *store.Store) error {
					pull := gateway.Pull
					if packages {
						pull = pullWithPackages
					}
					id, err := pull(cmd.Context(), s, args[0])
					if err != nil {
						return err
					}
					return a.answerCID(id)
				})
			}
			if packages {
				return usererr.Errorf(api.ExitUsage, "--packages needs a URL, because only gateways serve packages").Hint(askForPackages)
			}
			id, err := cid.Decode(args[0])
			if err != nil {
				return usererr.Errorf(api.ExitUsage, "%q is not a CID", args[0]).Hint("{form ls} shows the packs of instances")
			}
			return a.withStore(cmd.Context(), func(s *store.Store) error {
				if err := a.packer(s).EnsurePack(cmd.Context(), id); err != nil {
					return err
				}
				return a.answerCID(id)
			})
		},
	}
	c.Flags().BoolVar(&packages, "packages", false, "with a URL, also fetch the packages that a rebuild needs")
	return c
}

const askForPackages = "ask the author for the URL that {form pack publish --packages} prints"

// pullWithPackages fails if the store still lacks some packages after the download.
func pullWithPackages(ctx context.Context, s *store.Store, address string) (cid.Cid, error) {
	id, err := gateway.PullWithPackages(ctx, s, address)
	if err != nil {
		return id, err
	}
	if _, err = s.IPFSRoot(id, store.WithPackages()); errors.Is(err, store.ErrNoPackages) {
		return id, usererr.Errorf(api.ExitNotFound, "pulled %s, but this URL does not have its packages", id).Hint(askForPackages)
	}
	return id, err
}

func newPackImportCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "import FILE.car", Short: "import a pack from a CAR file", Args: argsBetween(1, 1, "one FILE.car, or -"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			id, err := a.importCAR(ctx, s, args[0])
			if err != nil {
				return err
			}
			return a.answerCID(id)
		}),
	}
}

func (a *app) importCAR(ctx context.Context, s *store.Store, file string) (cid.Cid, error) {
	in := a.stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return cid.Undef, err
		}
		defer f.Close()
		in = f
	}
	task := a.p.Start("importing")
	defer task.Done()
	id, err := s.Import(ctx, in)
	if err == nil {
		return id, nil
	}
	err = fmt.Errorf("import %s: %w", file, err)
	switch {
	case errors.Is(err, store.ErrUnsigned):
		return cid.Undef, usererr.Errorf(api.ExitUsage, "%w", err).
			Hint("IPFS keeps signatures only under a pack's IPFS root; export that CID, which {form pack export --ipfs} prints")
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrTooLarge):
		return cid.Undef, usererr.Errorf(api.ExitUsage, "%w", err).Hint("the file is not a complete CAR file of a pack; export or download it again")
	case errors.Is(err, store.ErrIncomplete):
		return cid.Undef, usererr.Errorf(api.ExitUsage, "%w", err).
			Hint("the file contains a pack without its base; import the base first, or export the pack without --no-base")
	}
	return cid.Undef, err
}

func (a *app) answerCID(id cid.Cid) error {
	return a.p.PrintLine(map[string]string{"cid": id.String()}, id)
}

func newPackSBOMCommand(a *app) *cobra.Command {
	var service string
	c := &cobra.Command{
		Use: "sbom CID|NAME", Short: "list the packages of a pack, as CycloneDX",
		Long: `Prints a software bill of materials in CycloneDX JSON: the kernel, the distribution, and the
Debian or Alpine packages that the layers of a local pack contain. Files from COPY, pip or
npm are not listed.`,
		Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			id, err := a.resolvePack(ctx, s, args[0])
			if err != nil {
				return err
			}
			bom, err := sbom.Describe(ctx, s, id, service)
			if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete) {
				return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to fetch a pack: {form pack pull %s}", id)
			} else if err != nil {
				return err
			}
			return sbom.Write(a.stdout, bom)
		}),
	}
	c.Flags().StringVar(&service, "service", "", "of services that share a VM, list only the one with this `NAME`")
	return c
}
