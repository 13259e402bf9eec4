package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/dockerfile"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func (a *app) obtainImage(ctx context.Context, s *store.Store, src packSource, in buildInput) (*image.Image, error) {
	switch src.kind {
	case sourceRegistry:
		return a.pullImage(ctx, s, src.name, in.pull)
	case sourceArchive:
		return a.loadImage(ctx, s, src.name)
	}
	if in.ships {
		if err := a.warnDockerfileCredentials(src); err != nil {
			return nil, err
		}
	}
	return a.buildDockerfile(ctx, s, dockerBuild{
		dir: src.dir, file: src.name, target: in.target, args: in.args, secrets: in.secrets,
		pull: in.pull, noCache: in.noCache, verbose: in.verbose,
	})
}

// draftImagePack drafts a pack that has no Formfile. The notes about its image depend on
// the final command, so finishPack prints them.
func (a *app) draftImagePack(ctx context.Context, s *store.Store, in buildInput) (d packDraft, err error) {
	if in.source.name == "-" && cli.IsTerminal(a.stdin) {
		return d, usererr.Errorf(api.ExitUsage, "- reads an image from standard input, which is a terminal").Hint("for example: docker save web | %s -", a.command)
	}
	// A missing key or base is reported before the download.
	if _, err := a.openKey(); err != nil {
		return d, err
	}
	root := &store.Root{Name: in.name}
	if root.Base, err = a.ensureBase(ctx, s, formfile.DefaultFrom); err != nil {
		return d, err
	}
	img, err := a.obtainImage(ctx, s, in.source, in)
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
	return packDraft{root: root, image: img}, nil
}

// readImageConfig returns an image's run configuration, with command in place of its own if command
// is set. The notes name the settings that Formation does not support.
func readImageConfig(img image.Image, command []string) (cfg store.RunConfig, notes []string, err error) {
	if len(command) > 0 {
		img.Config.Entrypoint, img.Config.Cmd = command, nil
	}
	if cfg, notes, err = img.RunConfig(); err != nil {
		return cfg, nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint("correct the setting in a Dockerfile that starts FROM this image")
	}
	return cfg, notes, nil
}

// noteImageConfig calls readImageConfig and prints the notes.
func (a *app) noteImageConfig(img *image.Image, command []string) (store.RunConfig, error) {
	cfg, notes, err := readImageConfig(*img, command)
	for _, note := range notes {
		a.p.Note("%s", note)
	}
	return cfg, err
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
func (a *app) resolveFrom(ctx context.Context, s *store.Store, in *buildInput) (base string, err error) {
	var img *image.Image
	switch base = in.file.From; formfile.KindOfFrom(base) {
	case formfile.FromBase:
		return base, nil
	case formfile.FromScratch:
		img = &image.Image{Name: "scratch"}
	case formfile.FromPath:
		img, err = a.obtainImage(ctx, s, in.from, *in)
	case formfile.FromRegistry:
		img, err = a.pullImage(ctx, s, base, in.pull)
	case formfile.FromName:
		img, err = a.pullUnlessBase(ctx, s, base, in.pull)
	}
	if err != nil {
		return "", err
	}
	var inherited *formfile.Inherited
	if img != nil {
		cfg, err := a.noteImageConfig(img, in.file.Entrypoint)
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
func (a *app) pullUnlessBase(ctx context.Context, s *store.Store, name string, policy image.PullPolicy) (*image.Image, error) {
	if _, err := s.Resolve(name); !errors.Is(err, store.ErrNotFound) {
		return nil, err
	}
	swarmErr := a.checkPublished(ctx, s, name)
	if swarmErr == nil {
		return nil, nil
	}
	img, err := a.pullImage(ctx, s, name, policy)
	if why, _, code := a.explainError(swarmErr); err == nil && code != api.ExitNotFound {
		a.p.Warn("FROM %s is treated as an image, not as a base: %s\nhint: if you mean a base: form base import %s", name, why, name)
	}
	if err == nil || ctx.Err() != nil || errors.Is(err, image.ErrInvalid) || formfile.IsOfficialImage(name) && !strings.HasPrefix(name, "debian") {
		return img, err
	}
	err, pullErr := a.explainMissingBase(name, swarmErr), err
	if e := (*usererr.Error)(nil); errors.As(err, &e) {
		e.Text += fmt.Sprintf("\nno image of that name could be pulled either: %v", pullErr)
	}
	return nil, err
}

// checkPublished fails unless a trusted publisher offers a base with this name.
func (a *app) checkPublished(ctx context.Context, s *store.Store, name string) (err error) {
	c, err := a.connect(ctx, s)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	_, err = a.resolveBase(ctx, c, name, nil)
	return err
}

func inheritedFrom(cfg store.RunConfig) *formfile.Inherited {
	out := &formfile.Inherited{Workdir: cfg.Workdir, Entrypoint: cfg.Entrypoint, Settings: cfg.Settings}
	for _, v := range cfg.Env {
		out.Env = append(out.Env, formfile.EnvVar{Key: v.Key, Value: v.Value})
	}
	for _, p := range cfg.Expose {
		out.Expose = append(out.Expose, formfile.Port(p))
	}
	if h := cfg.Health; h != nil {
		out.Health = &formfile.Health{
			Kind: h.Kind, Command: h.Command, Port: h.Port, Path: h.Path, Host: h.Host, Retries: h.Retries,
			Interval: time.Duration(h.Interval) * time.Millisecond, Timeout: time.Duration(h.Timeout) * time.Millisecond,
		}
	}
	return out
}

type dockerBuild struct {
	dir     string            // the build context
	file    string            // path of the Dockerfile, as messages show it
	inline  []byte            // the text, if there is no such file
	target  string            // the stage to build; "" means the last
	args    map[string]string // values of ARG
	secrets map[string][]byte // by ID
	pull    image.PullPolicy
	noCache bool
	verbose bool
}

// checkDockerfile checks the text of a Dockerfile, without pulling any image.
func checkDockerfile(name string) error {
	text, err := readDockerfile(name)
	if err != nil {
		return err
	}
	return explainDockerfile(dockerfile.Check(name, text))
}

func readDockerfile(name string) (text []byte, err error) {
	text, err = readFileStart(name, dockerfile.MaxBytes+1)
	if errors.Is(err, os.ErrNotExist) {
		return nil, usererr.Errorf(api.ExitNotFound, "Dockerfile %s does not exist", name).Hint("check the path, including upper and lower case")
	}
	return text, err
}

// explainDockerfile formats a Dockerfile's error like a Formfile's. A failed pull keeps its exit
// code.
func explainDockerfile(err error) error {
	bad, ok := errors.AsType[*dockerfile.Error](err)
	if !ok {
		return err
	}
	if pull, ok := errors.AsType[*usererr.Error](err); ok {
		return &usererr.Error{Code: pull.Code, Text: bad.Error(), Hints: pull.Hints, Err: err}
	}
	return formfile.ErrorList{{File: bad.File, Line: bad.Line, Col: 1, Msg: bad.Err.Error()}}
}
