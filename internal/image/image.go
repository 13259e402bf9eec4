// Package image turns container images into layers of the store.
//
// Every byte is checked against its digest, and nothing enters the store or the cache before
// the whole image is converted. No entry of an image becomes a file of this machine: content
// passes through temporary files that have no name. Several processes may share a cache.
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

	"github.com/formthefog/formation/store"
)

// MaxLayers is the most layers that an imported image keeps; the ones above are merged. A
// guest stacks 64 images, and build steps and commits need some of them.
const MaxLayers = 56

// Image is a container image whose layers are complete in a store.
type Image struct {
	// Name is for people: the reference with the digest that was taken, or what was built. It
	// holds no path of this machine.
	Name   string
	Config dockerspec.DockerOCIImageConfig
	Layers []store.Entry // topmost first; none for "scratch"
}

// Store is what an Importer needs of *store.Store.
type Store interface {
	Path(e store.Entry) (string, error)
	AddImage(ctx context.Context, path, kind, format string) (store.Entry, error)
}

// PullPolicy says when a registry is asked for a name.
type PullPolicy string

// The policies, named as compose files name them.
const (
	PullMissing PullPolicy = "missing" // only if the name has not been imported before
	PullAlways  PullPolicy = "always"
	PullNever   PullPolicy = "never"
)

// Errors to tell apart.
var (
	ErrNotFound    = errors.New("no such image")
	ErrDenied      = errors.New("the registry refuses access")
	ErrUnreachable = errors.New("the registry cannot be reached")
	ErrInvalid     = errors.New("the image cannot be used")
	// ErrRateLimit comes together with ErrUnreachable.
	ErrRateLimit = errors.New("its rate limit is used up")
)

// Importer brings images into a store.
type Importer struct {
	Store    Store
	CacheDir string // remembers names and converted layers; made with mode 0700
	Arch     string // as GOARCH
	// Mirrors are asked in place of registries: "docker.io", another host, or "*" for all.
	Mirrors map[string]string
	// Progress hears how many bytes of an image's layers have been read. It may be nil.
	// The calls for one image never overlap.
	Progress func(name string, done, total int64)

	limits limits // zero values mean the defaults
}

func (im *Importer) arch() string { return cmp.Or(im.Arch, runtime.GOARCH) }

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}

// blameImage makes an error of reading an ErrInvalid, unless it has another known cause.
func blameImage(part string, err error) error {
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

// nameError says which image an error is about. A cancellation wins over its consequences.
func nameError(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", name, cmp.Or(ctx.Err(), err))
}
