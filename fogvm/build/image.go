package build

import (
	"github.com/formthefog/formation/internal/buildplan"
)

// Bounds of the layers of a pack that is made of an image. A guest stacks 62, and the rest is
// left for commits.
const (
	maxDockerfileLayers = 58
	maxImagePackLayers  = 60
)

// defaultCacheBytes is the default of Options.CacheBytes.
const defaultCacheBytes = 10 << 30

// ImageOptions of BuildImage. Fields that Options has too mean the same.
type ImageOptions struct {
	Plan       *buildplan.Node // its images are complete in Store
	Dockerfile string          // its path, for messages and to find its own .dockerignore
	Context    string
	Store      Store
	CacheDir   string
	NoCache    bool
	Secrets    map[string][]byte
	Reporter   Reporter

	maxLayers int // maxDockerfileLayers, or fewer in tests
}
