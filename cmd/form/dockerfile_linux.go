package main

import (
	"cmp"
	"context"
	"path/filepath"
	"runtime"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/dockerfile"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	runcfg "github.com/formthefog/formation/store/run"
)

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
	a.p.Note("built %s: %s (%d cached), %s", name, countText(res.Steps, "step"), res.CachedSteps, res.Duration.Round(1e7))
	origin := "Dockerfile on " + cmp.Or(compiled.Base, "scratch")
	return &image.Image{Name: origin[:min(len(origin), runcfg.MaxImageName)], Config: compiled.Config, Layers: res.Layers}, nil
}
