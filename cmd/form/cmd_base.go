package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

type baseOptions struct {
	packer.BaseRequest
	publish     bool
	trust       []string
	fromRelease bool
}

func newBaseCommand(a *app) *cobra.Command {
	return newGroupCommand("base", "manage the system images that packs build on", newBaseBuildCommand(a), newBaseLsCommand(a), newBaseImportCommand(a))
}

func newBaseBuildCommand(a *app) *cobra.Command {
	var o baseOptions
	c := &cobra.Command{
		Use: "build", Short: "build a base from the Debian archive",
		Long: `Builds a base reproducibly (root file system with OpenSSH, kernel and modules) and prints
its CID as the last line. This takes a few minutes and downloads about 300 MiB. The base
is named on this machine only. With --publish, the local formd also fetches the base and
publishes its name to the network. The name of a base for arm64 ends with -arm64.

With --confidential, derives the base of confidential packs from the base --name: the same
files, with firmware, kernel and agent for AMD SEV-SNP. Its name ends with -confidential.
This needs apt and form-guest-confidential, takes less than a minute, and downloads about 70 MiB.`,
		Args: noArgs(),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, _ []string) error {
			return a.runBaseBuild(ctx, s, o)
		}),
	}
	f := c.Flags()
	f.StringVar(&o.Name, "name", "", "name of the base, such as debian:13 (default: that of --suite, or "+formfile.DefaultFrom+")")
	f.StringVar(&o.Suite, "suite", "", "Debian suite (default: derived from --name)")
	f.StringVar(&o.Platform, "platform", "", "linux/amd64 or linux/arm64 (default: this machine's; the other needs qemu-user-static)")
	f.StringVar(&o.Mirror, "mirror", "", "URL of the Debian archive or of a snapshot (default: the public archive)")
	f.StringVar(&o.SecurityMirror, "security-mirror", "", "URL of the security archive (default: the mirror's if it has one, else the public one)")
	f.BoolVar(&o.publish, "publish", false, "send the base to the local formd and publish its name")
	f.BoolVar(&o.Confidential, "confidential", false, "derive the base of confidential packs from the base --name, which may be a CID")
	f.StringVar(&o.Assembled, "assembled", "", "folder that already contains the files of the base (scripts/assemble)")
	f.Lookup("assembled").Hidden = true
	return c
}

const confidentialAgent = "form-guest-confidential"

func (a *app) runBaseBuild(ctx context.Context, s *store.Store, o baseOptions) (err error) {
	suite, err := base.SuiteOf(o.Name, o.Suite)
	if err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("for Debian 13: {form base build --name debian:13}")
	}
	if o.Name = cmp.Or(o.Name, base.NameOf(suite)); formfile.IsContainerImage(o.Name) {
		return usererr.Errorf(api.ExitUsage, "form base build makes a Debian system, but %s names a container image", o.Name).
			Hint("{form base build --name %s}", formfile.DefaultFrom).
			Hint("an image needs no base; write FROM %s in the Formfile", o.Name)
	}
	if o.publish {
		if _, err := a.connectPublisher(ctx); err != nil {
			return err
		}
	}
	if o.Confidential {
		if o.Suite != "" {
			return usererr.Errorf(api.ExitUsage, "--suite does not apply to --confidential, which keeps the files of the base --name")
		}
		if o.Agent, err = tools.FindBesideSelf(confidentialAgent); err != nil {
			return usererr.Errorf(api.ExitFailed, "%s is neither next to form nor on PATH", confidentialAgent).
				Hint("install it next to form (make build puts both in bin/)")
		}
	}
	id, err := a.packer(s).BuildBase(ctx, o.BaseRequest)
	if err != nil {
		return err
	}
	if o.publish {
		b, err := s.Base(ctx, id)
		if err != nil {
			return err
		}
		if err := a.publishBase(ctx, b.Name, id); err != nil {
			return err
		}
	}
	return a.answerCID(id)
}

// localTicket asks the local formd for a ticket that admits a new owner. It returns "" if no formd
// answers or the network needs no ticket.
func (a *app) localTicket(ctx context.Context, c kit.Config) string {
	socket, _, err := a.chooseRoute(c, nil)
	if err != nil || socket == "" {
		return ""
	}
	if _, err := os.Stat(socket); err != nil {
		return ""
	}
	client := api.NewClient(api.UnixDialer(socket))
	defer client.Close()
	var inv api.Invite
	for _, roles := range [][]string{nil, {"node", "owner"}, {"node"}} { // a node without the root key has only its own invite
		if inv, err = client.Invite(ctx, api.InviteRequest{Roles: roles}); api.ExitCode(err) != api.ExitNotAllowed {
			break
		}
	}
	if err != nil {
		why, _, _ := a.explainError(err)
		a.p.Note("could not get a ticket from the local formd: %s", why)
		return ""
	}
	return inv.Ticket
}

// offeringBase calls build. If that lacks the default base, it offers a person to build it, and calls build again.
func offeringBase[T any](ctx context.Context, a *app, s *store.Store, r packer.Request, build func(context.Context, packer.Request) (T, error)) (T, error) {
	result, missing := build(ctx, r)
	if !errors.Is(missing, packer.ErrBuildableBase) || !a.isInteractive() {
		return result, missing
	}
	question := "The base " + formfile.DefaultFrom + " is missing. Build it from the Debian archive? That takes a few minutes."
	if ok, err := a.confirm(ctx, question, "Build", "Cancel", false); err != nil || !ok {
		return result, cmp.Or(err, missing)
	}
	if _, err := a.packer(s).BuildBase(ctx, packer.BaseRequest{Name: formfile.DefaultFrom}); err != nil {
		return result, err
	}
	return build(ctx, r)
}

// prepareBase puts the default base into the local store. If the swarm does not have the base,
// prepareBase takes it from the release or builds it, and tries to publish it through the local formd.
func (a *app) prepareBase(ctx context.Context) error {
	return a.withStore(ctx, func(s *store.Store) error {
		name := formfile.DefaultFrom
		withoutRelease := a.packer(s)
		withoutRelease.Release = nil
		if _, err := withoutRelease.EnsureBase(ctx, name); err == nil || ctx.Err() != nil {
			return err
		}
		id, err := a.packer(s).ImportReleasedBase(ctx, name)
		if errors.Is(err, download.ErrMissing) {
			name = formfile.BaseFor(name, runtime.GOARCH)
			a.p.Note("the swarm has no base %s yet; building it from the Debian archive, which takes a few minutes", name)
			id, err = a.packer(s).BuildBase(ctx, packer.BaseRequest{Name: name})
		} else if err == nil {
			if _, refused := a.connectPublisher(ctx); refused != nil {
				return ctx.Err() // every other form can get this base from its own release
			}
		}
		if err != nil {
			return err
		}
		if err := a.publishBase(ctx, name, id); err != nil {
			why, _, _ := a.explainError(err)
			a.p.Note("the base was not published, so only this machine has it: %s", why)
		}
		return nil
	})
}

func newBaseLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "list the bases on this machine", Args: noArgs(),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, _ []string) error {
			return a.listStore(ctx, s, "base")
		}),
	}
}

func newBaseImportCommand(a *app) *cobra.Command {
	var o baseOptions
	c := &cobra.Command{
		Use: "import FILE.car|default|NAME", Short: "import a base from a file, from the swarm or from the release of form",
		Long: `Imports a base from a CAR file, or fetches it from the swarm by name ("default" means
` + formfile.DefaultFrom + `). A name counts only if its publisher is trusted: by the ticket, the kit, the
local formd or --trust. With --from-release, the base comes from the release that this form
belongs to, and replaces the base of that name on this machine.`,
		Args: argsBetween(1, 1, "a FILE.car, \"default\" or a NAME"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			return a.runBaseImport(ctx, s, args[0], o)
		}),
	}
	f := c.Flags()
	f.StringVar(&o.Name, "name", "", "name for a base from a file (default: the name in the file)")
	f.BoolVar(&o.publish, "publish", false, "send the base to the local formd and publish its name")
	f.BoolVar(&o.fromRelease, "from-release", false, "take the base from the release of form, not from the swarm")
	f.StringArrayVar(&o.trust, "trust", nil, "trust the base names that this key publishes (repeatable)")
	return c
}

func (a *app) runBaseImport(ctx context.Context, s *store.Store, arg string, o baseOptions) error {
	if o.publish {
		if _, err := a.connectPublisher(ctx); err != nil {
			return err
		}
	}
	id, name, err := a.importBase(ctx, s, arg, o)
	if err != nil {
		return err
	}
	if o.publish {
		if err := a.publishBase(ctx, name, id); err != nil {
			return err
		}
	}
	return a.answerCID(id)
}

func (a *app) importBase(ctx context.Context, s *store.Store, arg string, o baseOptions) (id cid.Cid, name string, err error) {
	if arg == "default" {
		arg = formfile.DefaultFrom
	} else if _, err := os.Stat(arg); !o.fromRelease && (err == nil || filepath.Ext(arg) == ".car" || arg == "-") {
		id, err := a.importCAR(ctx, s, arg)
		if err != nil {
			return id, "", err
		}
		b, err := s.Base(ctx, id)
		if err != nil {
			return id, "", usererr.Errorf(api.ExitUsage, "%s contains no base: %w", arg, err).Hint("if it contains a pack: {form pack import %s}", arg)
		}
		name = cmp.Or(o.Name, b.Name)
		return id, name, s.SetName(name, id, nil)
	}
	if o.Name != "" {
		return id, "", usererr.Errorf(api.ExitUsage, "--name applies only to a base from a file, and %s is not a file", arg)
	}
	if o.fromRelease {
		id, err = a.packer(s).ImportReleasedBase(ctx, arg)
	} else {
		id, err = a.packer(s, o.trust...).FetchBase(ctx, arg)
	}
	return id, arg, err
}

// baseSource is the packer.Swarm of form. It connects at the first call.
type baseSource struct {
	a     *app
	store *store.Store
	trust []string
}

func (b baseSource) Bases(ctx context.Context) ([]api.Base, error) {
	c, err := b.a.connect(ctx)
	if err != nil {
		return nil, err
	}
	return packs.Bases(ctx, c, b.trust...)
}

func (b baseSource) OwnBases(ctx context.Context, name string) ([]cid.Cid, error) {
	c, err := b.a.connect(ctx)
	if err != nil {
		return nil, err
	}
	return packs.NewPacker(c, b.store).Swarm.OwnBases(ctx, name)
}

func (b baseSource) FetchPack(ctx context.Context, id cid.Cid) error {
	c, err := b.a.connect(ctx)
	if err != nil {
		return err
	}
	return c.FetchPack(ctx, b.store, id)
}

func (b baseSource) Explain(err error) (string, []advice.Text, int) { return b.a.explainError(err) }

// connectPublisher returns the client if it leads to a local formd that accepts this user's packs.
// Call it before a build of several minutes, to learn whether publishBase would be refused.
func (a *app) connectPublisher(ctx context.Context) (*client.Client, error) {
	c, err := a.connect(ctx)
	if err != nil {
		return nil, err
	}
	if !c.IsLocal() {
		return nil, usererr.Errorf(api.ExitNotAllowed, "--publish needs a formd on this machine").
			Hint("name its socket with --api, for example: --api unix:///run/formd/api.sock")
	}
	_, err = c.OwnerAPI(ctx)
	return c, err
}

// publishBase makes the local formd fetch a base from the open store and publish its name.
func (a *app) publishBase(ctx context.Context, name string, id cid.Cid) error {
	c, err := a.connectPublisher(ctx)
	if err != nil {
		return err
	}
	if err := packs.PushToEntry(ctx, c, id, "base"); err != nil {
		return err
	}
	if _, err := c.API().ImportBase(ctx, api.BaseRequest{Name: name, CID: id.String()}); err != nil {
		return err
	}
	a.p.Note("published %s as %s", phrase.ShortCID(id.String()), name)
	return nil
}
