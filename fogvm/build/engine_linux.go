package build

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Execute runs the steps of opts.File and writes their layers to opts.Store. It needs no key. Callers can
// distinguish *StepError, *ContextError, ErrUnsupported, the store's errors and ctx's error. Concurrent
// builds may share a cache directory.
func Execute(ctx context.Context, opts Options) (_ *Built, err error) {
	if err := opts.validateAndFill(); err != nil {
		return nil, err
	}
	begin := time.Now()
	base, err := opts.Store.Base(ctx, opts.Base)
	if err != nil {
		return nil, fmt.Errorf("base %s: %w", opts.Base, err)
	}
	spawn, err := newSpawner()
	if err != nil {
		return nil, err
	}
	bctx, err := openContext(opts.Context, opts.Formfile)
	if err != nil {
		return nil, err
	}
	defer closeWith(bctx.close, &err)
	w, err := openWorkspace(ctx, opts.CacheDir, spawn)
	if err != nil {
		return nil, err
	}
	defer closeWith(w.close, &err)
	b := &builder{
		Options: opts, sources: newSources(w, bctx, opts.Store, opts.Secrets), plan: planSteps(opts.File), pinned: map[string]account{}, source: newSourceHash(),
	}
	if err := b.openBase(ctx, base); err != nil {
		return nil, err
	}
	b.users = assignUIDs(b.File.Users, b.base.Accounts)
	if err := b.resolveSteps(); err != nil {
		return nil, err
	}
	if err := b.applyLock(); err != nil {
		return nil, err
	}
	if err := b.runSteps(ctx); err != nil {
		return nil, err
	}
	if err := b.mergeTail(ctx); err != nil {
		return nil, err
	}
	res, err := b.describeResult()
	if err != nil {
		return nil, err
	}
	if _, err := w.evictSteps(ctx, opts.CacheBytes, time.Time{}); err != nil {
		return nil, fmt.Errorf("trim the cache: %w", err)
	}
	res.Duration = time.Since(begin)
	return res, nil
}

// closeWith joins the error of a deferred close, if any, to *err.
func closeWith(close func() error, err *error) {
	if cerr := close(); cerr != nil {
		*err = errors.Join(*err, cerr)
	}
}

func (o *Options) validateAndFill() error {
	switch {
	case o.Context == "" || o.File == nil || o.Store == nil || o.CacheDir == "":
		return errors.New("build: Context, File, Store and CacheDir are required")
	case !o.Base.Defined():
		return errors.New("build: Base is required")
	}
	o.Formfile = cmp.Or(o.Formfile, formfileName)
	if o.Reporter == nil {
		o.Reporter = silentReporter{}
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.maxLayers = cmp.Or(o.maxLayers, max(1, min(MaxLayers, maxImagePackLayers-len(o.Image))))
	o.CacheBytes = cmp.Or(o.CacheBytes, defaultCacheBytes)
	return nil
}

type builder struct {
	Options
	*sources

	stack  stack            // the base and the steps so far
	layers []rootnode.Entry // of stack.Lowers, topmost first
	digest string           // of the base's root file system, in hex
	base   baseInfo
	users  accounts // the accounts that the guest will create

	// pinned has the IDs that earlier steps used for the Formfile's users.
	pinned map[string]account

	plan        []plannedStep
	mountInputs []*tree // of the current step
	cached      int
	warnings    []string
	layerSteps  []string // the instruction of each of layers

	baseFiles string             // like digest, but independent of compression if the base allows it
	source    *keyHash           // of the steps so far
	installs  []lockfile.Install // so far
	unlocked  bool               // an INSTALL has unknown packages
}

// baseInfo is cached, so that the builder need not mount a base to learn it.
type baseInfo struct {
	Accounts accounts `json:"accounts"`
	HasCA    bool     `json:"has_ca"`
	Systemd  bool     `json:"systemd,omitempty"`
}

// openBase mounts or unpacks the base's file system, and reads its accounts.
func (b *builder) openBase(ctx context.Context, base *rootnode.Base) error {
	if b.File.Image != "" {
		return b.openImage(ctx)
	}
	image, err := b.Store.Path(base.Rootfs)
	if err != nil {
		return fmt.Errorf("root file system of base %s: %w", b.Base, err)
	}
	if image, err = filepath.Abs(image); err != nil {
		return err
	}
	b.digest = fmt.Sprintf("%x", []byte(base.Rootfs.SHA256))
	b.baseFiles = cmp.Or(hex.EncodeToString(base.Rootfs.Files), b.digest)
	b.stack = stack{Base: image, IsImage: true}
	infoFile := filepath.Join(b.ws.dir, "base"+b.ws.kind, b.digest+".json")
	unpacked := filepath.Join(b.ws.dir, "base"+b.ws.kind, b.digest)
	if _, err := os.Stat(unpacked); err == nil || b.ws.spawn.userns {
		if err := b.unpackBase(ctx, unpacked); err != nil {
			return err
		}
	}
	if text, err := os.ReadFile(infoFile); err == nil && json.Unmarshal(text, &b.base) == nil {
		return nil
	}
	rep, err := b.inspectStack(ctx)
	if errors.Is(err, ErrUnsupported) && b.stack.IsImage {
		b.Logger.Warn("cannot mount the base on a loop device; unpacking it", "err", err)
		if err := b.unpackBase(ctx, unpacked); err != nil {
			return err
		}
		rep, err = b.inspectStack(ctx)
	}
	if err != nil {
		return fmt.Errorf("inspect the base: %w", err)
	}
	b.base = baseInfo{*rep.Accounts, rep.HasCA, rep.Systemd}
	return jsonfile.Write(infoFile, b.base)
}

// openImage is openBase for a Formfile that builds on a container image.
func (b *builder) openImage(ctx context.Context) (err error) {
	image := imageTree(b.Image)
	if b.stack, err = b.openTree(ctx, image); err != nil {
		return err
	}
	rep, err := b.inspectStack(ctx)
	if err != nil {
		return fmt.Errorf("inspect the image: %w", err)
	}
	b.baseFiles = imageFiles(b.Image)
	b.digest, b.base = image.id, baseInfo{*rep.Accounts, rep.HasCA, rep.Systemd}
	return nil
}

func (b *builder) inspectStack(ctx context.Context) (reply, error) {
	dir, err := b.ws.stepDir()
	if err != nil {
		return reply{}, err
	}
	return b.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeInspect, Stack: b.stackIn(dir)}})
}

// stackIn returns a copy of the stack with a scratch directory in dir.
func (b *builder) stackIn(dir string) stack {
	s := b.stack
	s.Lowers = slices.Clone(s.Lowers)
	s.Scratch = filepath.Join(dir, "mnt")
	return s
}

func (b *builder) unpackBase(ctx context.Context, to string) error {
	if _, err := os.Stat(to); errors.Is(err, fs.ErrNotExist) {
		tmp, err := b.ws.stepDir()
		if err != nil {
			return err
		}
		tmp = filepath.Join(tmp, "unpacked")
		b.Logger.Info("unpacking the base", "to", to)
		if _, err := b.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeExtract, Target: tmp, Stack: stack{Base: b.stack.Base}}}); err != nil {
			return fmt.Errorf("unpack the base: %w", err)
		}
		if err := os.Rename(tmp, to); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("unpack the base: %w", err)
		}
	} else if err != nil {
		return err
	}
	b.stack.Base, b.stack.IsImage = to, false
	return nil
}

// resolveSteps resolves every COPY and checks users before the first slow step. It returns all
// errors at once, each with its position.
func (b *builder) resolveSteps() error {
	var errs []error
	known := true // no step so far can have changed the image's accounts
	for i := range b.plan {
		s := &b.plan[i]
		if c := s.step.Copy; c != nil {
			set, bad := b.ctxDir.resolveStep(b.File.Source, s.step)
			s.set = set
			for _, e := range bad {
				errs = append(errs, e)
			}
			if known && c.Chown != "" {
				if _, _, err := b.base.Accounts.resolveOwner("--chown=", c.Chown, b.users); err != nil {
					unknown := (*unknownOwner)(nil)
					isGroup := errors.As(err, &unknown) && unknown.group
					errs = append(errs, &ContextError{b.File.Source, c.ChownPos, err.Error() + b.missingOwnerHint(c.Chown, isGroup, s.step.Pos.Line, "COPY")})
				}
			}
		}
		if err := b.checkInputs(mountsNode(s.step)); err != nil {
			errs = append(errs, &ContextError{b.File.Source, s.step.Pos, err.Error()})
		}
		if known && s.runsAs() != "" {
			if err := b.checkUser(s.step.User, s.step.UserPos, b.base.Accounts, b.users); err != nil {
				errs = append(errs, err)
				break // later steps would repeat the error
			}
		}
		known = known && !s.changesAccounts()
	}
	if known {
		if err := b.checkScopes(b.base.Accounts); err != nil {
			errs = append(errs, err)
		}
	}
	return joinErrors(errs)
}

func (b *builder) runSteps(ctx context.Context) error {
	prev := b.digest
	for i := range b.plan {
		s := &b.plan[i]
		info := StepInfo{Index: i + 1, Total: len(b.plan), Text: firstLine(s.step.Text)}
		b.Reporter.StepStarted(info)
		begin := time.Now()
		if err := b.assignStepUsers(s); err != nil {
			return err
		}
		key, err := b.addMounts(ctx, s, s.cacheKey(b.Base, prev, s.users))
		if err != nil {
			return b.addPosition(s, info, err)
		}
		c, err := b.cachedStep(ctx, s, key)
		if err != nil {
			return fmt.Errorf("check the cache of step %d: %w", info.Index, err)
		}
		hit := c != nil
		if hit {
			b.cached++
			b.warnings = append(b.warnings, c.Warnings...)
		} else if c, err = b.executeStep(ctx, s, info, key); err != nil {
			return err
		}
		b.hashSource(s)
		b.recordInstall(s, c)
		if c.Borrowed {
			b.pinIDs(s.users.Users, func(string) bool { return true })
		}
		prev = resultKey(key, c.Digest)
		out := StepOutcome{Cached: hit, Duration: time.Since(begin)}
		if c.Entry != nil {
			b.pushStep(c)
			b.layerSteps = slices.Insert(b.layerSteps, 0, fmt.Sprintf("step %d: %s", info.Index, info.Text))
			out.LayerSize = c.Entry.Size
		}
		b.Reporter.StepDone(info, out)
	}
	return nil
}

// addMounts resolves a step's mounts, and returns a cache key that includes their content.
func (b *builder) addMounts(ctx context.Context, s *plannedStep, key string) (_ string, err error) {
	if len(s.step.Mounts) == 0 {
		return key, nil
	}
	node := mountsNode(s.step)
	if b.mountInputs, err = b.findInputs(ctx, node, false); err != nil {
		return "", err
	}
	return stepKey(key, node, b.mountInputs)
}

func (b *builder) cachedStep(ctx context.Context, s *plannedStep, key string) (*cachedStep, error) {
	if b.NoCache {
		return nil, nil
	}
	c, ok := b.ws.lookupStep(key, b.Store)
	if !ok {
		return nil, nil
	}
	if !s.fitsLock(c) {
		return nil, b.ws.releaseLastStep()
	}
	whole, err := b.isIntact(ctx, c)
	if err != nil || whole {
		return c, err
	}
	return nil, b.ws.releaseLastStep() // so that it can be replaced
}

// isIntact reports whether a cached diff still matches its digest. It checks only after a reboot.
func (b *builder) isIntact(ctx context.Context, c *cachedStep) (bool, error) {
	boot, err := bootID()
	if err != nil || c.Boot == boot || c.Entry == nil {
		return true, err
	}
	dir, err := b.ws.stepDir()
	if err != nil {
		return false, err
	}
	rep, err := b.ws.spawn.runHelper(ctx,
		helperCall{req: request{Mode: modePack, Stack: b.stackIn(dir), Pack: &packRequest{Uppers: []string{c.upperDir()}, Started: c.Started}}})
	if err != nil || rep.Digest != c.Digest {
		if err == nil {
			b.Logger.Warn("a cached step is damaged and runs again", "step", c.Text)
		}
		return false, err
	}
	return true, writeMeta(c.dir, c)
}

func (b *builder) pushStep(c *cachedStep) {
	b.stack.Lowers = slices.Insert(b.stack.Lowers, 0, c.upperDir())
	b.layers = slices.Insert(b.layers, 0, *c.Entry)
}

func (b *builder) storeLayer(ctx context.Context, dir string, st stack, p *packRequest) (*cachedStep, error) {
	p.Image = filepath.Join(dir, "layer.squashfs")
	rep, err := b.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modePack, Stack: st, Pack: p}})
	if err != nil {
		return nil, err
	}
	b.warnings = append(b.warnings, rep.Warnings...)
	if rep.Entries == 0 {
		return &cachedStep{}, nil
	}
	e, err := b.Store.AddImage(ctx, p.Image, "layer", "squashfs")
	if err != nil {
		return nil, fmt.Errorf("store the layer: %w", err)
	}
	if e.Files, err = hex.DecodeString(rep.Digest); err != nil {
		return nil, fmt.Errorf("digest of the layer: %w", err)
	}
	return &cachedStep{Entry: &e, Bytes: rep.Bytes, Digest: rep.Digest, Started: p.Started}, nil
}

// mergeTail merges the topmost layers into one if there are more than maxLayers.
func (b *builder) mergeTail(ctx context.Context) error {
	n := len(b.layers) - b.maxLayers + 1 // layers to merge, from the top
	if n < 2 {
		return nil
	}
	key := mergeKey(b.Base, slices.Concat(b.layers, b.Image), n)
	c, ok := b.ws.lookupStep(key, b.Store)
	if !ok {
		dir, err := b.ws.stepDir()
		if err != nil {
			return err
		}
		st := b.stackIn(dir)
		uppers := st.Lowers[:n]
		st.Lowers = st.Lowers[n:]
		// The times are already normalised to Epoch.
		if c, err = b.storeLayer(ctx, dir, st, &packRequest{Uppers: uppers, Started: time.Now().Unix()}); err != nil {
			return fmt.Errorf("merge layers: %w", err)
		}
		c.Text = fmt.Sprintf("the last %d layers of %s", n, b.File.Name)
		if err := b.ws.commitStep(ctx, dir, key, c); err != nil {
			return fmt.Errorf("cache merged layers: %w", err)
		}
	}
	merged := b.layerSteps[n-1] + ", and the later steps"
	b.layers, b.layerSteps = b.layers[n:], b.layerSteps[n:]
	if c.Entry != nil {
		b.layerSteps = slices.Insert(b.layerSteps, 0, merged)
		b.layers = slices.Insert(b.layers, 0, *c.Entry)
	}
	return nil
}
