// Package build executes a Formfile on a base, in a sandbox, and produces a pack. BuildImage
// executes a compiled Dockerfile in the same sandbox, with the same cache.
//
// Each COPY, INSTALL and RUN is a step. It runs in an overlay on the base and the earlier steps,
// and its diff becomes one squashfs layer. Steps are cached by content, so an unchanged prefix of a
// Formfile does not run again.
//
// Guarantees:
//   - The same base, Formfile, context and author key give the same CID, as long as INSTALL gets
//     the same packages and RUN does the same thing. The builder normalises times, order, owners
//     and overlay marks, and removes the logs, caches and backups of package managers.
//   - With Options.Lock, INSTALL gets the locked version of each package, or fails. apt verifies
//     kept packages as it does downloaded ones, except that their indexes may have expired.
//   - The guest creates the accounts, so no layer contains one. Password hashes are in the run
//     configuration, with a salt derived from the author's key.
//   - COPY reads nothing outside the context, not even through symlinks or globs.
//   - A step has its own root file system, processes, IPC and host name. Except for INSTALL and
//     RUN, it has an empty network. No host path is mounted.
//   - A failed or cancelled build leaves no mount, loop device, process or temporary directory. The
//     next build cleans up after a killed one.
//
// Not guaranteed: protection from a kernel exploit in RUN, because a container is not a VM. INSTALL
// and RUN also share the host's network, including loopback. Build only Formfiles that you trust.
//
// COPY of a directory or a glob skips the paths in .formignore (which has .gitignore's syntax), the
// Formfile, its lock, backups, .formignore and any .git. These are copied if COPY names them. Symlinks
// below a directory are copied as symlinks; a symlink that is itself a source is followed within the
// context. Permissions become 0755 (directories, and files that their owner may execute) or 0644.
// Times become [Epoch]. Files belong to root, or in a home directory to its user. formfile.Copy
// defines when the destination is a directory.
//
// A program that calls Build must call [SandboxMain] at the start of main, because the sandbox
// re-executes the same binary. Building needs Linux 5.11, mksquashfs (squashfs-tools 4.5), and
// either root or a user with a range in /etc/subuid and the uidmap package.
package build

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// MaxLayers limits the layers that a build adds. Further steps are merged into the last.
const MaxLayers = 16

// Store is the part of *store.Store that the builder uses.
type Store interface {
	Base(ctx context.Context, c cid.Cid) (*rootnode.Base, error)
	Path(e rootnode.Entry) (string, error)
	AddImage(ctx context.Context, path, kind, format string) (rootnode.Entry, error)
	PutPack(ctx context.Context, r rootnode.Root, key ed25519.PrivateKey) (cid.Cid, error)
}

// Options configure a build.
type Options struct {
	Context string         // directory that COPY reads; required
	File    *formfile.File // parsed, valid; required
	// Formfile is the Formfile's path relative to Context; default "Formfile". COPY of a directory
	// skips that file, and any "Formfile" at the context's root. The path may be outside the
	// context.
	Formfile string
	Store    Store              // required
	Base     cid.Cid            // the resolved File.From; must be complete in Store; required
	CacheDir string             // created with mode 0700; concurrent builds may share it; required
	NoCache  bool               // run every step; the results are still cached
	Key      ed25519.PrivateKey // the author; signs the pack and salts passwords; required
	Reporter Reporter           // default: silent
	Logger   *slog.Logger       // default: discard

	// Image lists the layers of a container image, topmost first; they must be complete in Store.
	// If File.Image is set, the steps run on these layers instead of the base's files.
	Image []rootnode.Entry
	// Secrets are the values that RUN --mount=type=secret asks for, by ID.
	Secrets map[string][]byte

	// CacheBytes limits the cached steps; default 10 GiB. When a build ends, it evicts the least
	// recently used steps. Bases and the package cache do not count.
	CacheBytes int64

	// Packages, if not nil, locks the packages of each INSTALL and keeps them there. The pack then
	// records its source.
	Packages PackageStore
	// Lock has the versions to install; nil means the newest. It applies only to the base that it
	// was written for, and up to the first INSTALL that has changed.
	Lock *lockfile.Lock
	// Rebuild, if not nil, is a pack to build again. It supplies the author and the salts, so Key is
	// not needed. No step has a network, and the pack is not stored.
	Rebuild *rootnode.Root
	// Finish, if not nil, may change the root before it gets its CID. A confidential pack needs it, to
	// get its base and its dm-verity roots.
	Finish func(context.Context, *rootnode.Root) error

	maxLayers int // MaxLayers, or fewer in tests
}

// Result describes a finished build.
type Result struct {
	CID         cid.Cid
	Root        rootnode.Root    // as given to Store.PutPack
	Layers      []rootnode.Entry // topmost first, as in Root
	Steps       int              // steps of the Formfile
	CachedSteps int              // steps that came from the cache
	Duration    time.Duration
	Warnings    []string // one line each, with a position if there is one

	// LayerSteps has the instruction that made each layer, as in Layers, and "" for an image's.
	LayerSteps []string
	// Lock lists the packages that were installed. It is nil without Options.Packages, and if the
	// packages of an INSTALL are unknown; Warnings then says why.
	Lock *lockfile.Lock
}

// ErrUnsupported means that this host cannot build: it does not run Linux, or lacks a kernel
// feature, a tool or a privilege. The wrapping error has the details.
var ErrUnsupported = errors.New("this machine cannot build packs")

// ErrDownload means that an ADD of a Dockerfile could not fetch its URL or repository.
var ErrDownload = errors.New("ADD cannot download")

// ErrOffline means that an ADD of a Dockerfile would download, although ImageOptions.Offline is set.
var ErrOffline = errors.New("the step needs a network")

// ErrNoChanges means that a VM has changed none of its pack's files.
var ErrNoChanges = errors.New("nothing has changed in the VM")

// CommitOptions configure Commit. All except Message and Squash are required.
type CommitOptions struct {
	Changes  Changes
	Parent   cid.Cid
	Root     rootnode.Root // of Parent
	Message  string
	Store    Store
	CacheDir string // as in Options
	Key      ed25519.PrivateKey
	Squash   squashfs.Writer // optional
	// Finish, if not nil, is called once the changes are read. It may edit the new pack's settings,
	// and reports whether it did.
	Finish func(*rootnode.RunConfig) (changed bool, err error)
}

// ContextError is a problem with something that a Formfile or .formignore refers to: a source that
// is missing or outside the context, an unreadable file, or an unknown user in --chown or --scope.
// Several are joined into one error.
type ContextError struct {
	File string       // the Formfile or .formignore
	Pos  formfile.Pos // of the word
	Msg  string
}

func (e *ContextError) Error() string {
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Pos.Line, e.Pos.Col, e.Msg)
}

// StepError is a step that failed.
type StepError struct {
	Index    int // 1-based, as in the header line
	Total    int
	Step     formfile.Step
	File     string
	Pos      formfile.Pos // of the step, or of the word that caused the failure
	ExitCode int          // 128+n for signal n
	Tail     string       // the last lines of its output
	Locked   bool         // an INSTALL could not get the versions of the lock
}

func (e *StepError) Error() string {
	return fmt.Sprintf("%s:%d:%d: step %d of %d failed with exit code %d: %s",
		e.File, e.Pos.Line, e.Pos.Col, e.Index, e.Total, e.ExitCode, firstLine(e.Step.Text))
}

// StepInfo identifies the step that a report is about.
type StepInfo struct {
	Index, Total int    // "[2/5]"
	Text         string // one line
}

// StepOutcome describes a successful step.
type StepOutcome struct {
	Cached    bool
	LayerSize int64 // bytes of its layer, 0 without one
	Duration  time.Duration
}

// Reporter receives progress. It is called from one goroutine at a time.
type Reporter interface {
	StepStarted(StepInfo)
	// Output receives a step's stdout and stderr as they arrive, not always in whole lines. p is
	// valid only during the call.
	Output(p []byte)
	StepDone(StepInfo, StepOutcome)
}

// Limits on the layers of a pack that is built from an image. A guest can stack 62; the rest are
// reserved for commits.
const (
	maxDockerfileLayers = 58
	maxImagePackLayers  = 60
)

const defaultCacheBytes = 10 << 30

// ImageOptions configure BuildImage. Fields that are also in Options have the same meaning.
type ImageOptions struct {
	Plan       *buildplan.Node // its images are complete in Store
	Dockerfile string          // its path, for messages and to find its own .dockerignore
	Context    string
	Store      Store
	CacheDir   string
	NoCache    bool
	CacheBytes int64
	Secrets    map[string][]byte
	Reporter   Reporter
	Offline    bool // no RUN has a network, and an ADD that downloads fails
	// IgnoredBy is set for a copy of a Selection, and names the ignore file that was applied to the
	// original. No other is read.
	IgnoredBy string

	maxLayers int // maxDockerfileLayers, or fewer in tests
}
