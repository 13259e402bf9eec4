// Package image turns container images into layers of the store.
package image

import (
	"context"
	"errors"
	"io"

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

// RunConfig is how the image wants to be run, with the default sizes of a Formfile. Notes
// name, one line each, the settings that could not be carried over.
func (img *Image) RunConfig() (cfg store.RunConfig, notes []string, err error) {
	return cfg, nil, errors.ErrUnsupported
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
)

// Importer brings images into a store.
type Importer struct {
	Store    Store
	CacheDir string // remembers names and converted layers; made with mode 0700
	Arch     string // as GOARCH
	// Mirrors are asked in place of registries: "docker.io", another host, or "*" for all.
	Mirrors map[string]string
	// Progress hears how many bytes of an image's layers have been read. It may be nil.
	Progress func(name string, done, total int64)
}

// Pull imports an image of a registry, with the logins that docker login left.
func (im *Importer) Pull(ctx context.Context, ref string, policy PullPolicy) (*Image, error) {
	return nil, errors.ErrUnsupported
}

// Load imports a file that docker save wrote, or an OCI layout as a folder or a file.
func (im *Importer) Load(ctx context.Context, path string) (*Image, error) {
	return nil, errors.ErrUnsupported
}

// Read is Load of a stream.
func (im *Importer) Read(ctx context.Context, r io.Reader) (*Image, error) {
	return nil, errors.ErrUnsupported
}

// File is a file or folder that hides what an image has at Target, as a bind mount does.
type File struct {
	Target   string // absolute
	Source   string // on this machine; "": a file with Content
	Content  []byte
	UID, GID int
	Mode     uint32 // of Target itself; 0: readable by all, and executable if Source is
}

// AddFiles is the image with one more layer, which holds the files.
func (im *Importer) AddFiles(ctx context.Context, img *Image, files []File) (*Image, error) {
	return nil, errors.ErrUnsupported
}
