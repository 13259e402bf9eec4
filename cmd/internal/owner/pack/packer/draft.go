package packer

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Build makes the pack that r describes.
func (p *Packer) Build(ctx context.Context, r Request) (cid.Cid, error) {
	if err := CheckName(r.Name); err != nil {
		return cid.Undef, err
	}
	in, err := readContext(r)
	if err != nil {
		return cid.Undef, err
	}
	d, err := p.draftPack(ctx, in)
	if err != nil {
		return cid.Undef, err
	}
	if len(r.Overrides) > 0 { // form ship NAME must then mean this pack, not the plain image
		setPackLabel(&d.Root.Run, pulledLabel, "")
	}
	if r.Name != "" && r.Name != d.Root.Name {
		d.ID = cid.Undef
	}
	return p.Finish(ctx, d, r.Name, r.Overrides)
}

// Draft is a pack before flags such as --memory are applied.
type Draft struct {
	ID    cid.Cid // Undef until Root is stored
	Root  *rootnode.Root
	image *image.Image // set for a new pack without a Formfile
	// Domains are those of its Formfile, if it was just built from one. They are not in the pack.
	Domains     []domain.Rule
	HasFormfile bool

	byChosenNode bool     // a node that form chose has made layers
	unsetArgs    []string // see CheckArgs
	isRepeatable bool     // see Repeats
}

// Draft is the first half of Build, for a pack that will be shipped: it warns about credentials,
// and leaves r.Overrides to Finish. r.Source may also be a CID or the name of a local pack. The
// draft then has no Root, because the pack may have to come from the swarm.
func (p *Packer) Draft(ctx context.Context, r Request) (d Draft, err error) {
	exists := true
	if _, notCID := cid.Decode(r.Source); notCID != nil {
		if exists, err = namesLocalPack(ctx, p.Store, r.Source); err != nil {
			return d, err
		}
	}
	if !exists {
		in, err := readContext(r)
		if err != nil {
			return d, err
		}
		in.ships, in.site.Ships, in.site.Instance = true, true, in.instanceName()
		if d, err = p.draftPack(ctx, in); err == nil {
			d.recordInputs(r, in)
		}
		return d, err
	}
	if err := r.refuseUnused(r.Source, false, false); err != nil {
		return d, err
	}
	if _, err := readPullMode(r.Pull, image.PullNever); err != nil {
		return d, err
	}
	if r.Site.Platform != "" {
		return d, usererr.Errorf(api.ExitUsage, "%s is already built, so --platform has no effect", r.Source).Hint("omit it, or name the source of the pack")
	}
	if looksLikeImage(r.Source) {
		progress.Note(ctx, KindSource, "%s is the name of a local pack; for the registry's image, write %[1]s:latest", r.Source)
	}
	d.ID, err = Resolve(ctx, p.Store, r.Source)
	return d, err
}

// instanceName returns the name that the pack will have, or "" if only its image can tell.
func (in buildInput) instanceName() string {
	if in.file != nil {
		return cmp.Or(in.name, in.file.Name)
	}
	name, _ := in.source.defaultName("") // draftImageOn reports the error
	return cmp.Or(in.name, name)
}

func (p *Packer) draftPack(ctx context.Context, in buildInput) (d Draft, err error) {
	p = p.WithSecretFiles(in.secretFiles...)
	p.secretValues = in.secretValues
	p, done, err := p.At(ctx, in.site)
	if err != nil {
		return d, err
	}
	defer done()
	defer func() { d.byChosenNode = p.site.usesNode.Load() && !in.site.OnNode }()
	if in.source.kind != sourceFormfile {
		return p.draftImagePack(ctx, in)
	}
	if d.ID, err = p.runBuild(ctx, in); err != nil {
		return d, err
	}
	if d.Domains, d.HasFormfile = in.file.Domains, !in.generated; len(d.Domains) > 0 && !in.ships {
		progress.Note(ctx, KindSettings, "a pack has no DOMAIN; ship the folder, or ship the pack with --domain %s", d.Domains[0].Address())
	}
	d.Root, err = p.Store.Pack(ctx, d.ID)
	return d, err
}

// draftImagePack drafts a pack that has no Formfile. The notes about its image depend on
// the final command, so Finish emits them.
func (p *Packer) draftImagePack(ctx context.Context, in buildInput) (d Draft, err error) {
	// A missing key or base is reported before the download.
	if _, err := p.Key(); err != nil {
		return d, err
	}
	base, err := p.findCurrentBase(ctx, in.site.Confidential)
	if err != nil {
		return d, err
	}
	return p.draftImageOn(ctx, in, base)
}

func (p *Packer) draftImageOn(ctx context.Context, in buildInput, base cid.Cid) (d Draft, err error) {
	root := &rootnode.Root{Name: in.name, Base: base}
	img, err := p.obtainImage(ctx, in.source, in)
	if err != nil {
		return d, err
	}
	if root.Name == "" {
		if root.Name, err = in.source.defaultName(img.Name); err != nil {
			return d, err
		}
	}
	if root.Name == "" {
		return d, usererr.Errorf(api.ExitUsage, "neither the image nor its folder has a valid instance name").Hint("choose one, such as --name web")
	}
	root.Layers = img.Layers
	if root.Run, _, err = readImageConfig(*img, nil); err != nil {
		return d, err
	}
	if in.source.kind == sourceRegistry {
		setPackLabel(&root.Run, pulledLabel, normalReference(in.source.name))
	}
	if words := img.Config.Entrypoint; len(words) > 0 && words[0] != "" {
		text, err := json.Marshal(words)
		if err != nil {
			return d, err
		}
		setPackLabel(&root.Run, entrypointLabel, string(text))
	}
	return Draft{Root: root, image: img}, nil
}

// Finish applies the overrides to a draft and stores it. A stored draft without overrides is
// returned unchanged.
func (p *Packer) Finish(ctx context.Context, d Draft, name string, o Overrides) (cid.Cid, error) {
	if d.ID.Defined() && len(o) == 0 {
		return d.ID, nil
	}
	root, err := d.withFlags(ctx, name, o)
	if err != nil {
		return cid.Undef, err
	}
	if root.Run.Confidential != "" && d.byChosenNode { // by a flag of an earlier ship
		return cid.Undef, RefuseConfidential(root.Name)
	}
	return p.Sign(ctx, root)
}

func (d Draft) withFlags(ctx context.Context, name string, o Overrides) (rootnode.Root, error) {
	root := *d.Root
	root.Name = cmp.Or(name, root.Name)
	note, err := o.apply(&root.Run)
	if err != nil {
		return root, err
	}
	if d.image != nil {
		cfg, err := noteImageConfig(ctx, d.image, root.Run.Entrypoint)
		if err != nil {
			return root, err
		}
		if len(cfg.Entrypoint) == 0 { // as with --command bash
			root.Run.Entrypoint = nil
		}
	}
	if note != "" {
		progress.Note(ctx, KindSettings, "%s", note)
	}
	return root, nil
}

// runBuild gets the base and the image that a Formfile needs, and builds it.
func (p *Packer) runBuild(ctx context.Context, in buildInput) (cid.Cid, error) {
	if _, err := p.Key(); err != nil {
		return cid.Undef, err // the key is needed to sign the pack
	}
	from, err := p.resolveFrom(ctx, &in)
	if err != nil {
		return cid.Undef, err
	}
	for _, w := range in.file.Warnings {
		emitDiagnostic(ctx, w.String())
	}
	err = p.refuseCredentials(ctx, in.dir, func(known build.KnownFiles) (build.Credentials, error) {
		return build.FindCredentials(build.Options{Context: in.dir, File: in.file, Formfile: in.inContext()}, known)
	})
	if err != nil {
		return cid.Undef, err
	}
	var base cid.Cid
	if from != in.file.From || in.generated && from == formfile.Debian13 { // no user has named the base
		base, err = p.findCurrentBase(ctx, in.file.Confidential != "")
		debian12, _ := p.Store.Resolve(formfile.BaseFor(formfile.DefaultFrom, p.arch()))
		if err == nil && base == debian12 && from == in.file.From && in.file.Confidential == "" {
			progress.Note(ctx, KindBase, "the server gets Debian 12, because no base of Debian 13 is available\n"+
				"hint: to make one for later servers: {form base build --name %s}", formfile.Debian13)
		}
	} else {
		base, err = p.EnsureBase(ctx, from)
	}
	if err != nil {
		return cid.Undef, err
	}
	return p.buildFormfile(ctx, in, base)
}

// PutImage signs a pack that runs the image with cfg, on the current base's kernel.
func (p *Packer) PutImage(ctx context.Context, name string, img *image.Image, cfg rootnode.RunConfig) (cid.Cid, error) {
	base, err := p.findCurrentBase(ctx, cfg.Confidential != "")
	if err != nil {
		return cid.Undef, err
	}
	cfg.Image = cmp.Or(cfg.Image, img.Name)
	return p.Sign(ctx, rootnode.Root{Name: name, Base: base, Layers: img.Layers, Run: cfg})
}

// Sign stores a pack with this user as its author. A confidential pack gets its base and its
// dm-verity roots here.
func (p *Packer) Sign(ctx context.Context, root rootnode.Root) (cid.Cid, error) {
	key, err := p.Key()
	if err != nil {
		return cid.Undef, fmt.Errorf("sign pack %s: %w", root.Name, err)
	}
	if err := p.finishConfidential(ctx, &root); err != nil {
		return cid.Undef, err
	}
	return p.Store.PutPack(ctx, root, key)
}

// An instance's present pack stands in for the caches and the environment of the machine that made it.

func (d *Draft) recordInputs(r Request, in buildInput) {
	var set []string
	for _, arg := range r.BuildArgs {
		switch _, isSet := in.args[arg]; {
		case strings.Contains(arg, "=") || strings.HasSuffix(strings.ToLower(arg), "_proxy"): // a proxy belongs to the machine
		case isSet:
			set = append(set, arg)
		default:
			d.unsetArgs = append(d.unsetArgs, arg)
		}
	}
	slices.Sort(set)
	if len(set) > 0 {
		root := *d.Root
		setPackLabel(&root.Run, argsLabel, strings.Join(set, " "))
		d.ID, d.Root = cid.Undef, &root
	}
	// The record of the source covers neither a file that FROM names, nor the options of mounts.
	d.isRepeatable = d.Root.Source != nil && !in.noCache && in.from.name == "" &&
		!slices.ContainsFunc(in.file.Steps, func(s formfile.Step) bool { return len(s.Mounts) > 0 })
}

// DependsOnPresent reports whether CheckArgs or Repeats can have an effect.
func (d Draft) DependsOnPresent() bool { return d.isRepeatable || len(d.unsetArgs) > 0 }

// CheckArgs fails if the environment lacks a build argument that it had for the present pack.
func (d Draft) CheckArgs(present *rootnode.Root) error {
	for name := range strings.FieldsSeq(Label(present.Run, argsLabel)) {
		if slices.Contains(d.unsetArgs, name) {
			return usererr.Errorf(api.ExitUsage,
				"--build-arg %s: the variable is not set here, and %s was built with a value that is stored nowhere; nothing was changed", name, present.Name).
				Hint("export %s, or omit the flag to use the Dockerfile's default", name)
		}
	}
	return nil
}

// Repeats reports whether the draft has the author, source and settings of the present pack, and yet other files.
func (d Draft) Repeats(present *rootnode.Root) bool {
	root := *d.Root
	root.Layers = present.Layers
	return d.isRepeatable && !store.SameFiles(present.Layers, d.Root.Layers) && reflect.DeepEqual(root, *present)
}
