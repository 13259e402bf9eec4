package packer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/dockerfile"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/formfile"
	runcfg "github.com/formthefog/formation/store/run"
)

// SandboxMain never returns if this process was started as a build sandbox, or as the builder on a node.
func SandboxMain() {
	build.SandboxMain()
	nodebuild.Main()
}

// runFormfile is build.Build, with the steps on this machine or on a node.
func (p *Packer) runFormfile(ctx context.Context, o build.Options) (*build.Result, error) {
	built, err := runSteps(p,
		func() (*build.Built, error) { return build.Execute(ctx, o) },
		func(s *nodebuild.Session) (*build.Built, error) { return s.Execute(ctx, o) })
	if err != nil {
		return nil, err
	}
	return build.Sign(ctx, o, built)
}

// buildFormfile executes a Formfile. The base must be complete in the store.
func (p *Packer) buildFormfile(ctx context.Context, in buildInput, baseID cid.Cid) (cid.Cid, error) {
	key, err := p.Key()
	if err != nil {
		return cid.Undef, err
	}
	old, err := in.loadLock()
	if err != nil {
		return cid.Undef, err
	}
	options := p.buildOptions(ctx, in, baseID)
	options.Key = key
	if !in.noCache {
		options.Lock = old
	}
	task := progress.Start(ctx, KindBuild, "building "+in.file.Name)
	defer task.Done()
	res, err := p.runFormfile(ctx, options)
	task.Done()
	if err != nil {
		return cid.Undef, explainBuildError(ctx, err)
	}
	for _, w := range res.Warnings {
		if !slices.ContainsFunc(in.file.Warnings, func(f *formfile.Warning) bool { return f.String() == w }) {
			emitDiagnostic(ctx, w) // the Formfile's own warnings were emitted before
		}
	}
	in.updateLock(ctx, old, res.Lock)
	progress.Note(ctx, KindBuild, "built %s: %s (%d cached), %s", in.file.Name, phrase.Count(res.Steps, "step"), res.CachedSteps, res.Duration.Round(1e7))
	return res.CID, nil
}

func (p *Packer) buildOptions(ctx context.Context, in buildInput, baseID cid.Cid) build.Options {
	return build.Options{
		Context: in.dir, File: in.file, Formfile: in.inContext(), Store: p.Store, Base: baseID, Image: in.layers, Secrets: in.secrets,
		CacheDir: p.StepCache(), NoCache: in.noCache, Packages: p.Store, Rebuild: p.rebuilt, Finish: p.finishConfidential,
		Reporter: newReporter(ctx, in.verbose), Logger: p.logger(),
	}
}

// newReporter emits the steps, and with verbose also their output. Without verbose, the output
// appears only in the error of a failed step.
func newReporter(ctx context.Context, verbose bool) build.Reporter {
	r := build.TextReporter(progress.Output(ctx, KindBuild))
	if verbose {
		return r
	}
	return stepsOnly{r}
}

type stepsOnly struct{ build.Reporter }

func (stepsOnly) Output([]byte) {}

// pruneSteps removes the cached build steps that no build has used since the given time.
func (p *Packer) pruneSteps(ctx context.Context, since time.Time) error {
	freed, err := build.PruneCache(ctx, p.StepCache(), since)
	if err != nil {
		return err
	}
	if freed > 0 {
		progress.Note(ctx, KindPrune, "freed %s of cached build steps", phrase.Bytes(uint64(freed)))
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
	var lock *build.LockError
	switch {
	case errors.As(err, new(*usererr.Error)):
		return err
	case errors.Is(err, nodebuild.ErrFull):
		return usererr.Errorf(api.ExitFailed, "%w\n%v", err, nodebuild.ErrFull).
			Hint("the next build frees the oldest parts of the cache").
			Hint("a new builder takes a quarter of its node's free disk; find this one with {form ls}, and remove it with {form rm}")
	case errors.As(err, &context):
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("%s", context.Hint())
	case errors.As(err, &step):
		text := step.Error()
		if t := strings.TrimSpace(step.Tail); t != "" {
			text += "\n  | " + strings.ReplaceAll(t, "\n", "\n  | ")
		}
		e := usererr.Errorf(api.ExitFailed, "%s", text).Hint("%s", step.Hint())
		e.Err = step
		return e
	case errors.As(err, &lock) && len(lock.Changed) > 0:
		return usererr.Errorf(api.ExitFailed, "%w", err).
			Hint("if somebody has edited the lock, restore it").
			Hint("otherwise the archive has replaced a file, which Debian never does; if you trust the new one, add --no-cache")
	case errors.As(err, &lock):
		return usererr.Errorf(api.ExitFailed, "%w", err).
			Hint("to take the newest versions and update the lock, add --no-cache").
			Hint("to keep the locked versions, import a pack that was built with them and exported with --packages")
	case errors.Is(err, build.ErrDownload):
		return usererr.Errorf(api.ExitFailed, "%w", err).Hint("check the address and this machine's network; HTTPS_PROXY sets a proxy")
	case errors.Is(err, build.ErrUnsupported):
		return usererr.Errorf(api.ExitFailed, "%w", err).
			Hint("build on another machine and ship from there, or copy the pack with {form pack export} and {form pack import}")
	}
	return err
}

// LoadExcluder returns a function that reports whether a build omits a file of dir.
func LoadExcluder(dir string) (func(path string, isDir bool) bool, error) {
	out, err := build.Excluder(dir)
	if err != nil {
		return nil, explainBuildError(context.Background(), err)
	}
	return out, nil
}

// BuildDockerfile builds an image. Its error has an exit code and hints.
func (p *Packer) BuildDockerfile(ctx context.Context, b DockerBuild) (_ *image.Image, err error) {
	name, text := cmp.Or(b.File, "Dockerfile"), b.Inline
	if len(text) == 0 {
		if text, err = readDockerfile(name); err != nil {
			return nil, err
		}
	}
	compiled, err := dockerfile.Compile(ctx, name, text, dockerfile.Options{
		Target: b.Target, Args: b.Args, Arch: p.arch(),
		Pull: func(ctx context.Context, ref string) (*image.Image, error) {
			return p.PullImage(ctx, ref, cmp.Or(b.Pull, image.PullMissing))
		},
	})
	if err != nil {
		return nil, cmp.Or(ctx.Err(), findNoBuilder(err), explainDockerfile(err))
	}
	for _, w := range compiled.Warnings {
		emitDiagnostic(ctx, w)
	}
	o := build.ImageOptions{
		Plan: compiled.Plan, Dockerfile: name, Context: b.Dir, Store: p.Store, CacheDir: p.StepCache(),
		NoCache: b.NoCache, Offline: p.rebuilt != nil, Secrets: b.Secrets, Reporter: newReporter(ctx, b.Verbose),
	}
	err = p.refuseCredentials(ctx, b.Dir, func(known build.KnownFiles) (build.Credentials, error) {
		return build.FindImageCredentials(ctx, o, known)
	})
	if err != nil {
		return nil, err
	}
	task := progress.Start(ctx, KindBuild, "building "+name)
	res, err := runSteps(p,
		func() (*build.Result, error) { return build.BuildImage(ctx, o) },
		func(s *nodebuild.Session) (*build.Result, error) { return s.BuildImage(ctx, o) })
	task.Done()
	if err != nil {
		return nil, explainBuildError(ctx, err)
	}
	for _, w := range res.Warnings {
		progress.Warn(ctx, KindBuild, "%s", w)
	}
	progress.Note(ctx, KindBuild, "built %s: %s (%d cached), %s", name, phrase.Count(res.Steps, "step"), res.CachedSteps, res.Duration.Round(1e7))
	origin := dockerfileOrigin + cmp.Or(compiled.Base, "scratch")
	return &image.Image{Name: origin[:min(len(origin), runcfg.MaxImageName)], Config: compiled.Config, Layers: res.Layers}, nil
}

// IsStepFailure reports whether a build failed in a step, or because this machine cannot run steps.
func IsStepFailure(err error) bool {
	return errors.As(err, new(*build.StepError)) || errors.Is(err, build.ErrUnsupported)
}
