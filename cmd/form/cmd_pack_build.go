package main

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func newPackBuildCommand(a *app) *cobra.Command {
	var o buildOptions
	var name string
	var secrets []string
	c := &cobra.Command{
		Use: "build [DIR|IMAGE|FILE.tar|-]", Short: "build a pack from a Formfile, a Dockerfile or an image",
		Long: `Runs the Formfile in DIR (default .), or else its Dockerfile, in a sandbox, and prints the
pack's CID as the last line. Unchanged steps come from the cache.

A container image becomes a pack unchanged. It can come from a registry, a file that
docker save wrote, an OCI layout, or standard input (-).`,
		Example: `  form pack build
  form pack build -f Dockerfile.prod --build-arg VERSION=1.2 --secret id=npm,src=.npmrc
  form pack build postgres:16 --memory 1G`,
		Args: argsBetween(0, 1, "at most one DIR or IMAGE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			arg := argOr(args, 0, ".")
			o.buildSecrets = append(o.buildSecrets, secrets...)
			return a.runPackBuild(cmd.Context(), arg, name, o)
		},
	}
	o.addFlags(c.Flags())
	c.Flags().StringVar(&name, "name", "", "name of the pack (default: the Formfile's NAME, else that of the image or the folder)")
	c.Flags().StringArrayVar(&secrets, "secret", nil, "the same as --build-secret")
	return c
}

func (a *app) runPackBuild(ctx context.Context, arg, name string, o buildOptions) error {
	if name != "" && !instanceName.MatchString(name) {
		return invalidNameError(name)
	}
	in, err := readContext(arg, o)
	if err != nil {
		return err
	}
	in.name = name
	return a.withStore(ctx, func(s *store.Store) error {
		d, err := a.draftPack(ctx, s, in)
		if err != nil {
			return err
		}
		if !o.overrides.isEmpty() { // form ship NAME must then mean this pack, not the plain image
			setPackLabel(&d.root.Run, pulledLabel, "")
		}
		if name != "" && name != d.root.Name {
			d.id = cid.Undef
		}
		id, err := a.finishPack(ctx, s, d, name, o.overrides)
		if err != nil {
			return err
		}
		return a.answerCID(id)
	})
}

// buildInput is the validated source of a pack, with the flags of its build.
type buildInput struct {
	source  packSource
	name    string // of an image's pack; "" means the source's default name
	pull    image.PullPolicy
	target  string
	args    map[string]string
	secrets map[string][]byte
	noCache bool
	verbose bool
	ships   bool // members will read the pack, so warn about credentials in it

	// For a Formfile only:
	dir      string // absolute
	formfile string // absolute
	text     []byte
	file     *formfile.File
	from     packSource    // the file that FROM names, if it names one
	layers   []store.Entry // of the image that FROM names
}

// inContext returns the Formfile's path relative to the build context.
func (in buildInput) inContext() string {
	rel, err := filepath.Rel(in.dir, in.formfile)
	if err != nil {
		return in.formfile // outside the context, so there is nothing to exclude
	}
	return rel
}

// readContext validates everything that can be validated before the build.
func readContext(arg string, o buildOptions) (in buildInput, err error) {
	in.noCache, in.verbose, in.target = o.noCache, o.verbose, o.target
	if in.source, err = findSource(arg, o.file); err != nil {
		return in, err
	}
	in.pull = image.PullMissing
	switch in.source.kind {
	case sourceRegistry:
		in.pull = image.PullAlways
	case sourceFormfile:
		if err := in.loadFormfile(); err != nil {
			return in, err
		}
		if o.generated {
			in.file.Warnings = nil
		}
	}
	dockerfile := in.source.kind == sourceDockerfile || in.from.kind == sourceDockerfile
	if err := o.refuseUnused(in.source.name, dockerfile, in.source.dir != ""); err != nil {
		return in, err
	}
	if in.pull, err = readPullPolicy(o.pull, in.pull); err != nil {
		return in, err
	}
	if in.args, err = readBuildArgs(o.buildArgs); err != nil {
		return in, err
	}
	if in.secrets, err = readBuildSecrets(o.buildSecrets); err != nil || !dockerfile {
		return in, err
	}
	return in, checkDockerfile(cmp.Or(in.from.name, in.source.name))
}

func (o buildOptions) refuseUnused(source string, dockerfile, hasSteps bool) error {
	switch {
	case !dockerfile && (o.target != "" || len(o.buildArgs) > 0):
		return usererr.Errorf(api.ExitUsage, "--build-arg and --target need a Dockerfile, but %s does not use one", source).
			Hint("omit them, or name the Dockerfile: -f Dockerfile")
	case !hasSteps && len(o.buildSecrets) > 0:
		return usererr.Errorf(api.ExitUsage, "%s is already built, so no step can use a build secret", source).
			Hint("to give a secret to the running instance: form ship --secret token=token.txt")
	}
	return nil
}

func (in *buildInput) loadFormfile() (err error) {
	if in.text, err = readFormfileText(in.source.name); err != nil {
		return err
	}
	if in.file, err = formfile.Parse(in.source.name, in.text); err != nil {
		return err
	}
	if in.from, err = findFromFile(in.source.dir, in.file); err != nil {
		return err
	}
	if in.dir, err = filepath.Abs(in.source.dir); err != nil {
		return fmt.Errorf("build: %w", err)
	}
	in.formfile, err = filepath.Abs(in.source.name)
	return err
}

// packDraft is a pack before flags such as --memory are applied.
type packDraft struct {
	id    cid.Cid // Undef until root is stored
	root  *store.Root
	image *image.Image // set for a new pack without a Formfile
}

func (a *app) draftPack(ctx context.Context, s *store.Store, in buildInput) (d packDraft, err error) {
	if in.source.kind != sourceFormfile {
		return a.draftImagePack(ctx, s, in)
	}
	if d.id, err = a.runBuild(ctx, s, in); err != nil {
		return d, err
	}
	d.root, err = s.Pack(ctx, d.id)
	return d, err
}

// finishPack applies the overrides to a draft and stores it. A stored draft without overrides is
// returned unchanged.
func (a *app) finishPack(ctx context.Context, s *store.Store, d packDraft, name string, o overrides) (cid.Cid, error) {
	if d.id.Defined() && o.isEmpty() {
		return d.id, nil
	}
	root := *d.root
	root.Name = cmp.Or(name, root.Name)
	note, err := o.apply(&root.Run)
	if err != nil {
		return cid.Undef, err
	}
	if d.image != nil {
		cfg, err := a.noteImageConfig(d.image, root.Run.Entrypoint)
		if err != nil {
			return cid.Undef, err
		}
		if len(cfg.Entrypoint) == 0 { // as with --command bash
			root.Run.Entrypoint = nil
		}
	}
	if note != "" {
		a.p.Note("%s", note)
	}
	return a.signPack(ctx, s, root)
}

// runBuild gets the base and the image that a Formfile needs, and builds it.
func (a *app) runBuild(ctx context.Context, s *store.Store, in buildInput) (cid.Cid, error) {
	if _, err := a.openKey(); err != nil {
		return cid.Undef, err // the key is needed to sign the pack
	}
	from, err := a.resolveFrom(ctx, s, &in)
	if err != nil {
		return cid.Undef, err
	}
	for _, w := range in.file.Warnings {
		a.p.Raw(w.String())
	}
	if in.ships {
		if err := a.warnFormfileCredentials(in); err != nil {
			return cid.Undef, err
		}
	}
	base, err := a.ensureBase(ctx, s, from)
	if err != nil {
		return cid.Undef, err
	}
	return a.buildFormfile(ctx, s, in, base)
}
