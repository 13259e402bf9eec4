package build

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// BuildImage executes a compiled Dockerfile, and writes its layers to opts.Store. The result
// has no CID and no Root. Errors are those of Build.
//
// Steps follow Docker's rules, not a Formfile's: /tmp and /run keep their files, COPY keeps
// permissions, and set-uid programs work.
func BuildImage(ctx context.Context, opts ImageOptions) (_ *Result, err error) {
	if opts.Context == "" || opts.Store == nil || opts.CacheDir == "" {
		return nil, errors.New("build: Context, Store and CacheDir are required")
	}
	if opts.Reporter == nil {
		opts.Reporter = silentReporter{}
	}
	begin := time.Now()
	spawn, err := newSpawner()
	if err != nil {
		return nil, err
	}
	dir, err := openDockerContext(opts)
	if err != nil {
		return nil, err
	}
	defer closeWith(dir.close, &err)
	w, err := openWorkspace(ctx, opts.CacheDir, spawn)
	if err != nil {
		return nil, err
	}
	defer closeWith(w.close, &err)
	b := &imageBuilder{ImageOptions: opts, sources: newSources(w, dir, opts.Store, opts.Secrets), shipped: map[*buildplan.Node]bool{}}
	if err := b.runSteps(ctx); err != nil {
		return nil, err
	}
	if b.result.Layers, err = b.collectLayers(ctx); err != nil {
		return nil, err
	}
	if _, err := w.evictSteps(ctx, cmp.Or(opts.CacheBytes, defaultCacheBytes), time.Time{}); err != nil {
		return nil, fmt.Errorf("trim the cache: %w", err)
	}
	b.result.Warnings = append(dir.warnings, b.result.Warnings...)
	b.result.Duration = time.Since(begin)
	return &b.result, nil
}

type imageBuilder struct {
	ImageOptions
	*sources
	shipped map[*buildplan.Node]bool // steps that become layers; other stages are never compressed
	result  Result
}

func (b *imageBuilder) runSteps(ctx context.Context) error {
	for n := b.Plan; n.IsStep(); n = n.Parent {
		b.shipped[n] = true
	}
	steps := b.Plan.Steps()
	var errs []error
	for _, n := range steps {
		if n.Text != "" {
			b.result.Steps++
		}
		if err := b.checkInputs(n); err != nil {
			errs = append(errs, b.addLine(n, err))
		}
		if b.Offline && slices.ContainsFunc(n.Actions, downloads) {
			errs = append(errs, b.addLine(n, fmt.Errorf("%s: %w", firstLine(n.Text), ErrOffline)))
		}
	}
	if len(errs) > 0 {
		return joinErrors(errs)
	}
	info := StepInfo{Total: b.result.Steps}
	for _, n := range steps {
		var reporter Reporter = silentReporter{}
		if n.Text != "" {
			reporter, info.Text = b.Reporter, firstLine(n.Text)
			info.Index++
		}
		reporter.StepStarted(info)
		outcome, err := b.runStep(ctx, n, info)
		if err != nil {
			return b.addLine(n, err)
		}
		if outcome.Cached && n.Text != "" {
			b.result.CachedSteps++
		}
		reporter.StepDone(info, outcome)
	}
	return nil
}

func downloads(a buildplan.Action) bool {
	return a.From != nil && (a.From.Download != nil || a.From.Git != nil)
}

func (b *imageBuilder) addLine(n *buildplan.Node, err error) error {
	var input *inputError
	var step *StepError
	switch {
	case errors.As(err, &input):
		return &ContextError{b.Dockerfile, formfile.Pos{Line: n.Line, Col: 1}, input.msg}
	case errors.As(err, &step), errors.Is(err, ErrUnsupported), errors.Is(err, context.Canceled):
		return err
	}
	return fmt.Errorf("%s:%d:1: %w", b.Dockerfile, n.Line, err)
}

// runStep executes a step or finds it in the cache, and remembers its file system.
func (b *imageBuilder) runStep(ctx context.Context, n *buildplan.Node, info StepInfo) (out StepOutcome, err error) {
	begin := time.Now()
	parent := b.treeOf(n.Parent)
	inputs, err := b.findInputs(ctx, n, b.shipped[n])
	if err != nil {
		return out, err
	}
	key, err := stepKey(parent.id, n, inputs)
	if err != nil {
		return out, err
	}
	step, err := b.findCached(ctx, key, parent)
	if err != nil {
		return out, err
	}
	if out.Cached = step != nil; !out.Cached {
		if step, err = b.executeStep(ctx, n, info, key, inputs); err != nil {
			return out, err
		}
	}
	if b.shipped[n] {
		b.result.Warnings = append(b.result.Warnings, step.Warnings...)
		if err := b.storeLayer(ctx, step, parent, []string{step.upperDir()}); err != nil {
			return out, err
		}
	}
	// A COPY that gives the same files keeps later steps cached. A command is also part of the key,
	// because it may change only times, which the digest ignores.
	if n.Run == nil {
		key = parent.id
	}
	b.trees[n] = &tree{id: resultKey(key, step.Digest), images: parent.images, steps: append([]*cachedStep{step}, parent.steps...)}
	out.Duration = time.Since(begin)
	if step.Entry != nil {
		out.LayerSize = step.Entry.Size
	} else if step.Digest != "" {
		out.LayerSize = max(step.Bytes, 1)
	}
	return out, nil
}

func (b *imageBuilder) findCached(ctx context.Context, key string, parent *tree) (*cachedStep, error) {
	if b.NoCache {
		return nil, nil
	}
	step, ok := b.ws.lookupStep(key, b.Store)
	if !ok {
		return nil, nil
	}
	if boot, err := bootID(); err != nil || step.Boot == boot {
		return step, err
	}
	rep, err := b.packChanges(ctx, parent, &packRequest{Uppers: []string{step.upperDir()}, Started: step.Started})
	if err != nil {
		return nil, err
	}
	if rep.Digest != step.Digest { // a crash has damaged it
		return nil, b.ws.releaseLastStep()
	}
	return step, writeMeta(step.dir, step)
}

func (b *imageBuilder) executeStep(ctx context.Context, n *buildplan.Node, info StepInfo, key string, inputs []*tree) (*cachedStep, error) {
	dir, err := b.ws.stepDir()
	if err != nil {
		return nil, err
	}
	parent, started := b.treeOf(n.Parent), time.Now().Unix()
	req := request{Work: filepath.Join(dir, "fs")}
	if req.Stack, err = b.openTree(ctx, parent); err != nil {
		return nil, err
	}
	if n.Run != nil {
		err = b.runCommand(ctx, n, info, req, inputs)
	} else {
		err = b.applyActions(ctx, req, n.Actions, inputs)
	}
	if err != nil {
		return nil, err
	}
	rep, err := b.packChanges(ctx, parent, &packRequest{Uppers: []string{filepath.Join(req.Work, "upper")}, Started: started})
	if err != nil {
		return nil, err
	}
	step := &cachedStep{Bytes: rep.Bytes, Digest: rep.Digest, Started: started, Text: firstLine(n.Text), Warnings: rep.Warnings, Kept: true}
	return step, b.ws.commitStep(ctx, dir, key, step)
}

// imageHosts is /etc/hosts during a step.
const imageHosts = "127.0.0.1\tlocalhost build\n::1\tlocalhost ip6-localhost ip6-loopback\n"

func (b *imageBuilder) runCommand(ctx context.Context, n *buildplan.Node, info StepInfo, req request, inputs []*tree) error {
	servers, err := readNameServers()
	if err != nil {
		return err
	}
	req.Mode, req.Run = modeRun, &runRequest{
		Docker: true, Commands: [][]string{n.Run.Args}, Dir: n.Run.Dir, User: cmp.Or(n.Run.User, "0"), NoNetwork: n.Run.NoNetwork || b.Offline,
		Env: mergeEnv(hostProxies(), n.Run.Proxies, []string{"SOURCE_DATE_EPOCH=" + strconv.Itoa(Epoch)}), OwnEnv: n.Run.Env,
		Mounts: []mountRequest{
			{Type: formfile.MountSecret, Target: resolv, Mode: 0o644, Content: servers},
			{Type: formfile.MountSecret, Target: "/etc/hosts", Mode: 0o644, Content: []byte(imageHosts)},
		},
	}
	last := &tailBuffer{}
	out := io.MultiWriter(last, reporterWriter{b.Reporter})
	rep, err := b.runWithMounts(ctx, helperCall{req: req, network: !req.Run.NoNetwork, stdout: out, stderr: out}, n.Run.Mounts, inputs)
	if err != nil || rep.ExitCode == 0 {
		return err
	}
	step := formfile.Step{Pos: formfile.Pos{Line: n.Line, Col: 1}, Op: formfile.OpRun, Text: n.Text, Run: n.Run.Args}
	if n.Run.User != "root" && n.Run.User != "0" {
		step.User = n.Run.User
	}
	return &StepError{Index: info.Index, Total: info.Total, Step: step, File: b.Dockerfile, Pos: step.Pos, ExitCode: rep.ExitCode, Tail: last.String()}
}

func (b *imageBuilder) packChanges(ctx context.Context, parent *tree, p *packRequest) (reply, error) {
	below, err := b.openTree(ctx, parent)
	if err != nil {
		return reply{}, err
	}
	p.Docker = true
	return b.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modePack, Stack: below, Pack: p}})
}

// layerTime returns the time for the new files of a layer. It is deterministic, so builds are
// reproducible. It changes with the content, because web servers answer "not modified" based on a
// file's time. It grows with the depth, so that no output is older than its source.
func layerTime(depth int, digest []byte) int64 {
	return Epoch + int64(depth)<<16 + int64(binary.BigEndian.Uint16(digest))
}

// storeLayer compresses a step's changes, unless there are none or the layer exists.
func (b *imageBuilder) storeLayer(ctx context.Context, step *cachedStep, parent *tree, uppers []string) error {
	if step.Entry != nil || step.Digest == "" {
		return nil
	}
	digest, err := hex.DecodeString(step.Digest)
	if err != nil {
		return fmt.Errorf("digest of the layer: %w", err)
	}
	dir, err := b.ws.stepDir()
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "layer.squashfs")
	if _, err := b.packChanges(ctx, parent, &packRequest{
		Uppers: uppers, Image: file, Started: step.Started, Latest: layerTime(len(parent.steps), digest),
	}); err != nil {
		return err
	}
	layer, err := b.Store.AddImage(ctx, file, "layer", "squashfs")
	if err != nil {
		return fmt.Errorf("store the layer: %w", err)
	}
	layer.Files = digest
	step.Entry = &layer
	return writeMeta(step.dir, step)
}

// collectLayers lists the layers of the result. If there are too many, it merges the last steps.
func (b *imageBuilder) collectLayers(ctx context.Context) ([]rootnode.Entry, error) {
	whole, most := b.treeOf(b.Plan), cmp.Or(b.maxLayers, maxDockerfileLayers)
	if layers := whole.layers(); len(layers) <= most {
		return layers, nil
	}
	rest := *whole
	var uppers []string
	for len(rest.steps) > 0 && len(rest.layers()) >= most {
		uppers, rest.steps = append(uppers, rest.steps[0].upperDir()), rest.steps[1:]
	}
	key := newKey("merge", whole.id, strconv.Itoa(len(uppers))).hexSum()
	merged, ok := b.ws.lookupStep(key, b.Store)
	if !ok {
		dir, err := b.ws.stepDir()
		if err != nil {
			return nil, err
		}
		merged = &cachedStep{Started: time.Now().Unix(), Text: "merged layers", Kept: true}
		rep, err := b.packChanges(ctx, &rest, &packRequest{Uppers: uppers, Started: merged.Started})
		if err != nil {
			return nil, fmt.Errorf("merge layers: %w", err)
		}
		merged.Digest = rep.Digest
		if err := b.ws.commitStep(ctx, dir, key, merged); err != nil {
			return nil, fmt.Errorf("cache merged layers: %w", err)
		}
	}
	if err := b.storeLayer(ctx, merged, &rest, uppers); err != nil {
		return nil, fmt.Errorf("merge layers: %w", err)
	}
	rest.steps = slices.Concat([]*cachedStep{merged}, rest.steps)
	return rest.layers(), nil
}
