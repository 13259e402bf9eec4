package nodebuild

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Config has the settings of a Session.
type Config struct {
	Store *store.Store
	// CacheDir remembers results. Sessions that share it take each other's, so it must depend on whom
	// the user trusts for this build.
	CacheDir string
	// Program returns the path of a form for the machine's system. It must call Main.
	Program func(context.Context) (string, error)
	// Start returns the machine.
	Start func(context.Context) (*Machine, error)
}

// A Session runs jobs in one builder, one at a time. It starts the builder when a job first needs it. It is
// safe for concurrent use, and the caller must close it.
type Session struct {
	cfg Config
	ctx context.Context // ends the builder

	mu      sync.Mutex
	machine *Machine
	link    *link
	broken  error // why there is no builder
}

// New returns a Session whose builder ends with ctx.
func New(ctx context.Context, cfg Config) *Session { return &Session{cfg: cfg, ctx: ctx} }

// Close stops the builder, if one was started, and releases its machine.
func (s *Session) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link != nil {
		s.link.close()
	}
	if s.machine != nil {
		s.machine.Release()
	}
	s.link, s.machine, s.broken = nil, nil, errors.New("the builder is closed")
}

// withLink calls f with the builder. The failure of a job leaves the builder usable, and other errors do not.
func (s *Session) withLink(ctx context.Context, f func(*link) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link == nil && s.broken == nil {
		s.broken = s.start()
	}
	if err := cmp.Or(ctx.Err(), s.broken); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, s.link.close)()
	err := f(s.link)
	if _, failed := errors.AsType[*failure](err); err != nil && !failed {
		s.broken = err
	}
	return cmp.Or(ctx.Err(), err)
}

func (s *Session) start() error {
	program, err := s.cfg.Program(s.ctx)
	if err != nil {
		return err
	}
	if s.machine, err = s.cfg.Start(s.ctx); err != nil {
		return err
	}
	s.link, err = startBuilder(s.ctx, s.machine, program)
	return err
}

// A job is a request, and where its blobs are.
type job struct {
	request
	sources []source
	added   map[string]bool  // by SHA-256
	images  []rootnode.Entry // of the store, which the result may contain
}

func (j *job) addBlob(b blob, from source) {
	if j.added == nil {
		j.added = map[string]bool{}
	}
	if !j.added[string(b.SHA256)] {
		j.added[string(b.SHA256)] = true
		j.Blobs, j.sources = append(j.Blobs, b), append(j.sources, from)
	}
}

func (j *job) addImages(s *store.Store, images ...rootnode.Entry) {
	for _, e := range images {
		j.images = append(j.images, e)
		j.addBlob(blobOf(e), source{"the " + e.Kind + " " + e.Root.String(), func() (*os.File, error) {
			name, err := s.Path(e)
			if err != nil {
				return nil, err
			}
			return os.Open(name)
		}})
	}
}

func (j *job) addFiles(dir string, files []build.SelectedFile) {
	j.Files = files
	for _, f := range files {
		if f.Mode.IsRegular() {
			j.addBlob(blob{f.SHA256, f.Size}, source{f.Path, func() (*os.File, error) { return os.OpenInRoot(dir, f.Path) }})
		}
	}
}

// addSecret adds the secret of a mount, if the mount is one and the user has given it.
func (j *job) addSecret(given map[string][]byte, kind, id string) {
	if value, ok := given[id]; ok && kind == formfile.MountSecret {
		if j.Secrets == nil {
			j.Secrets = map[string][]byte{}
		}
		j.Secrets[id] = value
	}
}

// Execute is build.Execute in the builder. The Session's store replaces o.Store and o.Packages.
func (s *Session) Execute(ctx context.Context, o build.Options) (*build.Built, error) {
	selected, err := build.Select(ctx, o)
	if err != nil {
		return nil, err
	}
	base, err := s.cfg.Store.Base(ctx, o.Base)
	if err != nil {
		return nil, fmt.Errorf("base %s: %w", o.Base, err)
	}
	f := &formfileJob{File: withoutSettings(*o.File), Path: o.Formfile, BaseID: o.Base.String(), Rootfs: base.Rootfs, Image: o.Image, Lock: o.Lock}
	j := &job{Formfile: f, NoCache: o.NoCache, Rebuild: o.Rebuild != nil}
	j.addFiles(o.Context, selected.Files)
	j.addImages(s.cfg.Store, o.Image...)
	if o.File.Image == "" {
		j.addImages(s.cfg.Store, base.Rootfs)
	}
	for i, step := range f.File.Steps {
		if c := step.Copy; c != nil && c.Chmod != nil && *c.Chmod == 0 {
			f.ZeroModes = append(f.ZeroModes, i)
		}
		for _, m := range step.Mounts {
			j.addSecret(o.Secrets, m.Type, m.ID)
		}
	}
	for i := 0; o.Lock != nil && i < len(o.Lock.Installs); i++ {
		install := o.Lock.Installs[i].Digest()
		if kept, err := s.cfg.Store.KeptPackages(install); err == nil {
			f.Packages = append(f.Packages, keptPackages{install, kept})
			j.addImages(s.cfg.Store, kept)
		} else if !errors.Is(err, store.ErrNotFound) {
			return nil, err
		}
	}
	built, err := s.build(ctx, j, o.Reporter, selected.Warnings)
	if err != nil {
		return nil, err
	}
	if built.Init != o.File.Init && (built.Init != formfile.DefaultInit || o.File.InitWritten) || len(built.LayerSteps) != len(built.Layers) {
		return nil, errProtocol
	}
	return built, nil
}

// withoutSettings returns a Formfile without what only build.Sign reads. The builder then learns no
// password, and a change of a setting outdates no result.
func withoutSettings(f formfile.File) *formfile.File {
	f.Description, f.VCPU, f.MemoryBytes, f.DiskBytes, f.GPUs = "", 0, 0, 0, nil
	f.Expose, f.Health, f.Restart, f.Replicas, f.Partition, f.Labels, f.Domains = nil, nil, "", 0, "", nil, nil
	f.Settings = run.Settings{User: f.User, Image: f.Image}
	// Each step has the variables that it sees. The builder checks the accounts that the others name.
	f.Steps = slices.DeleteFunc(slices.Clone(f.Steps), func(s formfile.Step) bool { return s.Op == formfile.OpEnv })
	f.Env = slices.DeleteFunc(slices.Clone(f.Env), func(v formfile.EnvVar) bool { return !strings.HasPrefix(v.Scope, "user:") })
	f.Users, f.Warnings = slices.Clone(f.Users), nil
	for i := range f.Users {
		f.Users[i].Password, f.Users[i].PasswordHash, f.Users[i].SSHKeys = "", "", nil
	}
	return &f
}

// BuildImage is build.BuildImage in the builder. The Session's store replaces o.Store.
func (s *Session) BuildImage(ctx context.Context, o build.ImageOptions) (*build.Result, error) {
	if !o.Plan.IsStep() && (o.Plan == nil || o.Plan.Image != nil) { // only settings
		return &build.Result{Layers: cmp.Or(o.Plan, &buildplan.Node{}).Image}, nil
	}
	selected, err := build.SelectForImage(ctx, o)
	if err != nil {
		return nil, err
	}
	j := &job{Image: &imageJob{flatten(o.Plan), o.Dockerfile, selected.IgnoreFile}, NoCache: o.NoCache, Rebuild: o.Offline}
	j.addFiles(o.Context, selected.Files)
	for _, n := range j.Image.Plan {
		j.addImages(s.cfg.Store, n.Node.Image...)
		for _, m := range n.Node.Mounts() {
			j.addSecret(o.Secrets, m.Type, m.ID)
		}
	}
	built, err := s.build(ctx, j, o.Reporter, selected.Warnings)
	if err != nil {
		return nil, err
	}
	return &build.Result{Layers: built.Layers, Steps: built.Steps, CachedSteps: built.CachedSteps, Duration: built.Duration, Warnings: built.Warnings}, nil
}

// build runs a job unless its result is known, and brings its images into the store.
func (s *Session) build(ctx context.Context, j *job, reporter build.Reporter, warnings []string) (built *build.Built, err error) {
	begin, memory := time.Now(), memory{s.cfg.CacheDir, s.cfg.Store}
	if built = memory.recallResult(&j.request); built != nil {
		built.CachedSteps = built.Steps
	} else {
		err = s.withLink(ctx, func(l *link) error {
			out, err := l.runJob(ctx, &j.request, j.sources, reporter)
			if err != nil {
				return err
			}
			built = &out.Built
			return s.collect(ctx, l, j, out)
		})
		if err == nil {
			err = memory.keepResult(j.request, built)
		}
		if err != nil {
			return nil, err
		}
	}
	for _, w := range warnings {
		if !slices.Contains(built.Warnings, w) {
			built.Warnings = append(built.Warnings, w)
		}
	}
	built.Duration = time.Since(begin)
	return built, nil
}

// collect checks an outcome, and replaces its images by entries of the store.
func (s *Session) collect(ctx context.Context, l *link, j *job, out *outcome) (err error) {
	if err := out.check(); err != nil {
		return err
	}
	if j.Squash != nil && len(out.Built.Layers) != 1 {
		return errProtocol
	}
	for i, e := range out.Built.Layers {
		if out.Built.Layers[i], err = s.fetchImage(ctx, l, j, e, "layer", "squashfs"); err != nil {
			return err
		}
	}
	for _, p := range out.Packages {
		if _, err := s.cfg.Store.KeptPackages(p.Install); err == nil {
			continue
		}
		e, err := s.fetchImage(ctx, l, j, p.Image, "packages", "tar.zst")
		if err == nil {
			err = s.cfg.Store.KeepPackages(p.Install, e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *Session) fetchImage(ctx context.Context, l *link, j *job, claimed rootnode.Entry, kind, format string) (e rootnode.Entry, err error) {
	if at := slices.IndexFunc(j.images, func(e rootnode.Entry) bool { return e.Kind == kind && slices.Equal(e.SHA256, claimed.SHA256) }); at >= 0 {
		return j.images[at], nil
	}
	memory := memory{s.cfg.CacheDir, s.cfg.Store}
	e, known := memory.recallImage(claimed.SHA256)
	if !known || e.Kind != kind {
		f, err := build.CreateScratch(s.cfg.CacheDir)
		if err != nil {
			return e, err
		}
		if err = l.fetchBlob(ctx, f, blobOf(claimed)); err == nil {
			e, err = s.cfg.Store.AddImage(ctx, f.Name(), kind, format)
		}
		if err = errors.Join(err, f.Close(), os.RemoveAll(f.Name())); err != nil { // AddImage may have moved it
			return e, err
		}
	}
	e.Files = claimed.Files
	return e, memory.keepImage(e)
}

// Squash is a squashfs.Writer. It lets write finish before it sends anything, so a slow network or the start
// of the builder does not hold the writer up. The store gets the layer too, so the same files need no builder
// next time.
func (s *Session) Squash(ctx context.Context, image *os.File, latest int64, write func(io.Writer) error) (err error) {
	tar, err := build.CreateScratch(s.cfg.CacheDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, tar.Close(), os.Remove(tar.Name())) }()
	sum := sha256.New()
	if err := write(io.MultiWriter(tar, sum)); err != nil {
		return err
	}
	size, err := tar.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	j := &job{Squash: &squashJob{blob{sum.Sum(nil), size}, latest}}
	j.addBlob(j.Squash.Tar, source{"the files of a layer", func() (*os.File, error) { return os.Open(tar.Name()) }})
	built, err := s.build(ctx, j, nil, nil)
	if err != nil {
		return err
	}
	name, err := s.cfg.Store.Path(built.Layers[0])
	if err != nil {
		return err
	}
	return copyBlob(io.NewOffsetWriter(image, 0), blobOf(built.Layers[0]), name)
}
