package packer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// obtainImage pulls, reads or builds the image that src names.
func (p *Packer) obtainImage(ctx context.Context, src packSource, in buildInput) (*image.Image, error) {
	switch src.kind {
	case sourceRegistry:
		return p.PullImage(ctx, src.name, in.pull)
	case sourceArchive:
		return p.loadImage(ctx, src.name, in.stdin)
	}
	return p.BuildDockerfile(ctx, DockerBuild{
		Dir: src.dir, File: src.name, Target: in.target, Args: in.args, Secrets: in.secrets,
		Pull: in.pull, NoCache: in.noCache, Verbose: in.verbose,
	})
}

// findFromFile returns the Dockerfile or image file that FROM names, or the zero value.
func findFromFile(dir string, f *formfile.File) (packSource, error) {
	if formfile.KindOfFrom(f.From) != formfile.FromPath {
		return packSource{}, nil
	}
	refuse := func(why, hint string) error {
		return formfile.ErrorList{{File: f.Source, Line: f.FromPos.Line, Col: f.FromPos.Col, Msg: "FROM " + f.From + ": " + why, Hint: hint}}
	}
	name := filepath.Join(dir, filepath.FromSlash(f.From))
	switch info, err := os.Stat(name); {
	case isTaggedFile(name):
		return packSource{kind: sourceArchive, name: name}, nil
	case errors.Is(err, fs.ErrNotExist):
		return packSource{}, refuse("the context has no such file", "the path is relative to the folder that is built")
	case err != nil:
		return packSource{}, err
	case info.IsDir() && firstExisting(name, "oci-layout") == "":
		return packSource{}, refuse("this folder is not an OCI layout", "name the file: FROM "+strings.TrimSuffix(f.From, "/")+"/Dockerfile")
	case info.IsDir() || formfile.IsArchiveName(name) || startsAsArchive(name):
		return packSource{kind: sourceArchive, name: filepath.Dir(name) + string(filepath.Separator) + filepath.Base(name)}, nil // never "-"
	}
	return packSource{sourceDockerfile, name, dir}, nil
}

// resolveFrom gets the image that a Formfile builds on, if any, and parses the file again
// with what it inherits. It returns the name of the base.
func (p *Packer) resolveFrom(ctx context.Context, in *buildInput) (base string, err error) {
	var img *image.Image
	switch base = in.file.From; formfile.KindOfFrom(base) {
	case formfile.FromBase:
		return base, nil
	case formfile.FromScratch:
		img = &image.Image{Name: "scratch"}
	case formfile.FromPath:
		img, err = p.obtainImage(ctx, in.from, *in)
	case formfile.FromRegistry:
		img, err = p.PullImage(ctx, base, in.pull)
	case formfile.FromName:
		img, err = p.pullUnlessBase(ctx, base, in.pull)
	}
	if err != nil {
		return "", err
	}
	var inherited *formfile.Inherited
	if img != nil {
		cfg, err := noteImageConfig(ctx, img, in.file.Entrypoint)
		if err != nil {
			return "", err
		}
		base, inherited, in.layers = formfile.DefaultFrom, inheritedFrom(cfg), img.Layers
	}
	in.file, err = formfile.ParseOn(in.file.Source, in.text, inherited)
	return base, err
}

// pullUnlessBase pulls an image from Docker Hub's library. It returns nil if the name belongs to a
// local base or to a base from a trusted publisher.
func (p *Packer) pullUnlessBase(ctx context.Context, name string, mode image.PullMode) (*image.Image, error) {
	if p.rebuilt != nil { // the pack tells what the name meant to its author
		if p.rebuilt.Run.Image == "" {
			return nil, nil
		}
		return p.PullImage(ctx, name, mode)
	}
	names := slices.Compact([]string{formfile.BaseFor(name, p.arch()), name})
	for _, base := range names {
		if _, err := p.Store.Resolve(base); !errors.Is(err, store.ErrNotFound) {
			return nil, err
		}
	}
	var swarmErr error
	for _, base := range names {
		if _, swarmErr = p.resolveBase(ctx, base); swarmErr == nil {
			return nil, nil
		}
	}
	img, err := p.PullImage(ctx, name, mode)
	if why, _, code := p.Swarm.Explain(swarmErr); err == nil && code != api.ExitNotFound {
		progress.Warn(ctx, KindSource, "FROM %s is treated as an image, not as a base: %s\nhint: if you mean a base: {form base import %s}", name, why, name)
	}
	namesImage := formfile.IsOfficialImage(name) && !strings.HasPrefix(name, "debian")
	if err == nil || ctx.Err() != nil || errors.Is(err, image.ErrInvalid) || findNoBuilder(err) != nil || namesImage {
		return img, err
	}
	err, pullErr := p.explainMissingBase(name, swarmErr, nil), err
	if e := (*usererr.Error)(nil); errors.As(err, &e) {
		e.Text += fmt.Sprintf("\nno image of that name could be pulled either: %v", pullErr)
	}
	return nil, err
}

func inheritedFrom(cfg rootnode.RunConfig) *formfile.Inherited {
	out := &formfile.Inherited{Workdir: cfg.Workdir, Entrypoint: cfg.Entrypoint, Settings: cfg.Settings}
	for _, v := range cfg.Env {
		out.Env = append(out.Env, formfile.EnvVar{Key: v.Key, Value: v.Value})
	}
	for _, p := range cfg.Expose {
		out.Expose = append(out.Expose, formfile.Port{Port: p.Port, Proto: p.Proto, Public: p.Public, Sticky: p.Sticky})
	}
	if h := cfg.Health; h != nil {
		out.Health = &formfile.Health{
			Kind: h.Kind, Command: h.Command, Port: h.Port, Path: h.Path, Host: h.Host, Retries: h.Retries,
			Interval: time.Duration(h.Interval) * time.Millisecond, Timeout: time.Duration(h.Timeout) * time.Millisecond,
		}
	}
	return out
}
