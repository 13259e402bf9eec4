// Package image turns container images into layers of the store.
//
// Every byte is checked against its digest, and nothing enters the store before the whole image is
// converted. A login travels unencrypted only to loopback and to hosts that the user has listed.
// No entry of an image becomes a local file: content passes through
// unnamed temporary files. Several processes may share a cache.
//
// Not guaranteed: that an image comes from its claimed author; signatures are not checked.
package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"runtime"

	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store/rootnode"
)

// MaxLayers limits the layers of an imported image; the topmost ones are merged to fit. A guest can
// stack 64 layers, and build steps and commits need some of those.
const MaxLayers = 56

// Image is a container image whose layers are complete in a store.
type Image struct {
	// Name is for display: the reference with its resolved digest, or a description of the build.
	// It contains no local path.
	Name   string
	Config dockerspec.DockerOCIImageConfig
	Layers []rootnode.Entry // topmost first; none for "scratch"
}

// Store is the part of *store.Store that an Importer needs.
type Store interface {
	Path(e rootnode.Entry) (string, error)
	AddImage(ctx context.Context, path, kind, format string) (rootnode.Entry, error)
}

// PullMode decides when Pull contacts the registry.
type PullMode string

// The modes, named as in the pull_policy of a compose file.
const (
	PullMissing PullMode = "missing" // only if the name has not been imported before
	PullAlways  PullMode = "always"
	PullNever   PullMode = "never"
)

// Errors for errors.Is.
var (
	ErrNotFound    = errors.New("no such image")
	ErrDenied      = errors.New("the registry refuses access")
	ErrUnreachable = errors.New("the registry cannot be reached")
	ErrInvalid     = errors.New("the image cannot be used")
	// ErrRateLimit is always wrapped together with ErrUnreachable.
	ErrRateLimit = errors.New("its rate limit is exceeded")
)

// Importer imports images into a store.
type Importer struct {
	Store    Store
	CacheDir string // caches names and converted layers; created with mode 0700
	Arch     string // as GOARCH
	// Mirrors maps a registry to its mirror. A key is "docker.io", another host, or "*" for all.
	Mirrors map[string]string
	// Insecure names the hosts that need no TLS and no trusted certificate, in addition to those in
	// the settings of Docker and Podman. Loopback needs no TLS either.
	Insecure HostList
	// Notify, if not nil, receives sentences for the user: why an import waits, and what it leaves
	// out. Calls may overlap.
	Notify func(text string)
	// Progress, if not nil, receives the bytes read so far. Calls for one image never overlap.
	Progress func(done, total int64)
	// Squash, if not nil, writes the layers. Calls may overlap.
	Squash squashfs.Writer

	limits limits // zero values mean the defaults
}

func (im *Importer) arch() string { return cmp.Or(im.Arch, runtime.GOARCH) }

func (im *Importer) notify(format string, args ...any) {
	if im.Notify != nil {
		im.Notify(fmt.Sprintf(format, args...))
	}
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}

// wrapReadError turns a read error into an ErrInvalid, unless it has another known cause.
func wrapReadError(part string, err error) error {
	for _, known := range []error{nil, ErrInvalid, ErrUnreachable, ErrDenied, context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, known) {
			return err
		}
	}
	if _, local := errors.AsType[*fs.PathError](err); local {
		return err
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return invalidf("%s is truncated; save or push the image again", part)
	}
	return invalidf("%s is damaged (%v); save or push the image again", part, err)
}

// wrapWithName adds the image's name to an error. A cancellation replaces the errors it caused.
func wrapWithName(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", name, cmp.Or(ctx.Err(), err))
}
