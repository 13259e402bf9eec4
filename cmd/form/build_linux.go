//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/fogvm/base"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/dockerfile"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	runcfg "github.com/formthefog/formation/store/run"
)

// sandboxMain runs a build step and never returns, if this process was started as a build sandbox.
func sandboxMain() { build.SandboxMain() }

// buildFormfile executes a Formfile. The base must be complete in s.
func (a *app) buildFormfile(ctx context.Context, s *store.Store, in buildInput, baseID cid.Cid) (cid.Cid, error) {
	key, err := a.openKey()
	if err != nil {
		return cid.Undef, err
	}
	task := a.p.Start("building " + in.file.Name)
	defer task.Done()
	res, err := build.Build(ctx, build.Options{
		Context: in.dir, File: in.file, Formfile: in.inContext(), Store: s, Base: baseID, Image: in.layers, Secrets: in.secrets,
		CacheDir: filepath.Join(a.kitDir().Cache, "build"), NoCache: in.noCache, Key: key,
		Reporter: a.buildReporter(in.verbose), Logger: a.logger(),
	})
	task.Done()
	if err != nil {
		return cid.Undef, explainBuildError(ctx, err)
	}
	for _, w := range res.Warnings {
		if !slices.ContainsFunc(in.file.Warnings, func(f *formfile.Warning) bool { return f.String() == w }) {
			a.p.Raw(w) // the Formfile's own warnings were printed before
		}
	}
	a.p.Note("built %s: %s (%d cached), %s", in.file.Name, phrase.Count(res.Steps, "step"), res.CachedSteps, res.Duration.Round(1e7))
	return res.CID, nil
}

// buildReporter prints the steps, and with verbose also their output. Without verbose, the output
// appears only in the error of a failed step.
func (a *app) buildReporter(verbose bool) build.Reporter {
	r := build.TextReporter(a.p.MessageWriter())
	if verbose {
		return r
	}
	return stepsOnly{r}
}

type stepsOnly struct{ build.Reporter }

func (stepsOnly) Output([]byte) {}

// pruneSteps removes the cached build steps that no build has used since the given time.
func (a *app) pruneSteps(ctx context.Context, since time.Time) error {
	freed, err := build.PruneCache(ctx, filepath.Join(a.kitDir().Cache, "build"), since)
	if err != nil {
		return err
	}
	if freed > 0 {
		a.p.Note("freed %s of cached build steps", phrase.Bytes(uint64(freed)))
	}
	return nil
}

// explainBuildError adds an exit code and hints to the error of a build.
func explainBuildError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	var step *build.StepError
	var context *build.ContextError
	switch {
	case errors.As(err, &context):
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("%s", context.Hint())
	case errors.As(err, &step):
		text := step.Error()
		if t := strings.TrimSpace(step.Tail); t != "" {
			text += "\n  | " + strings.ReplaceAll(t, "\n", "\n  | ")
		}
		return usererr.Errorf(api.ExitFailed, "%s", text).Hint("%s", step.Hint())
	case errors.Is(err, build.ErrDownload):
		return usererr.Errorf(api.ExitFailed, "%w", err).Hint("check the address and this machine's network; HTTPS_PROXY sets a proxy")
	case errors.Is(err, build.ErrUnsupported):
		return usererr.Errorf(api.ExitFailed, "%w", err).
			Hint("build on another machine and ship from there, or copy the pack with form pack export and form pack import")
	}
	return err
}

// checkContext returns the errors that a build would find in its folder.
func checkContext(in buildInput) (out formfile.ErrorList, err error) {
	bad, err := build.CheckContext(in.dir, in.inContext(), in.file)
	for _, e := range bad {
		out = append(out, &formfile.Error{File: e.File, Line: e.Pos.Line, Col: e.Pos.Col, Msg: e.Msg})
	}
	return out, err
}

// loadExcluder returns a function that reports whether a build omits a file of dir.
func loadExcluder(dir string) (func(path string, isDir bool) bool, error) {
	out, err := build.Excluder(dir)
	if err != nil {
		return nil, explainBuildError(context.Background(), err)
	}
	return out, nil
}

func (a *app) buildBase(ctx context.Context, s *store.Store, o baseOptions) (id cid.Cid, err error) {
	key, err := a.openKey()
	if err != nil {
		return cid.Undef, err
	}
	cache := a.kitDir().Cache
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return cid.Undef, fmt.Errorf("base: %w", err)
	}
	task := a.p.Start("building base " + o.name)
	defer task.Done()
	options := base.Options{
		Name: o.name, Suite: o.suite, Arch: runtime.GOARCH, Mirror: o.mirror, SecurityMirror: o.security, WorkDir: cache, Store: s, Key: key, Out: a.p.MessageWriter(),
	}
	if o.from != "" {
		id, _, err = base.BuildFrom(ctx, options, o.from)
	} else {
		id, _, err = base.Build(ctx, options)
	}
	if err != nil && ctx.Err() != nil {
		return cid.Undef, ctx.Err()
	}
	return id, err
}

// buildDockerfile builds an image. Its error has an exit code and hints.
func (a *app) buildDockerfile(ctx context.Context, s *store.Store, b dockerBuild) (_ *image.Image, err error) {
	name, text := cmp.Or(b.file, "Dockerfile"), b.inline
	if len(text) == 0 {
		if text, err = readDockerfile(name); err != nil {
			return nil, err
		}
	}
	compiled, err := dockerfile.Compile(ctx, name, text, dockerfile.Options{
		Target: b.target, Args: b.args, Arch: runtime.GOARCH,
		Pull: func(ctx context.Context, ref string) (*image.Image, error) {
			return a.pullImage(ctx, s, ref, cmp.Or(b.pull, image.PullMissing))
		},
	})
	if err != nil {
		return nil, cmp.Or(ctx.Err(), explainDockerfile(err))
	}
	for _, w := range compiled.Warnings {
		a.p.Raw(w)
	}
	task := a.p.Start("building " + name)
	res, err := build.BuildImage(ctx, build.ImageOptions{
		Plan: compiled.Plan, Dockerfile: name, Context: b.dir, Store: s, CacheDir: filepath.Join(a.kitDir().Cache, "build"),
		NoCache: b.noCache, Secrets: b.secrets, Reporter: a.buildReporter(b.verbose),
	})
	task.Done()
	if err != nil {
		return nil, explainBuildError(ctx, err)
	}
	for _, w := range res.Warnings {
		a.p.Warn("%s", w)
	}
	a.p.Note("built %s: %s (%d cached), %s", name, phrase.Count(res.Steps, "step"), res.CachedSteps, res.Duration.Round(1e7))
	origin := "Dockerfile on " + cmp.Or(compiled.Base, "scratch")
	return &image.Image{Name: origin[:min(len(origin), runcfg.MaxImageName)], Config: compiled.Config, Layers: res.Layers}, nil
}
