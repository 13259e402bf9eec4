package build

import (
	"github.com/formthefog/formation/internal/packing/buildplan"
)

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
