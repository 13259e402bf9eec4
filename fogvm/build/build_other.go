//go:build !linux

package build

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"time"
)

func errNotLinux() error {
	return fmt.Errorf("%w: it runs %s, not Linux", ErrUnsupported, runtime.GOOS)
}

// Execute needs Linux.
func Execute(context.Context, Options) (*Built, error) { return nil, errNotLinux() }

// BuildImage needs Linux.
func BuildImage(context.Context, ImageOptions) (*Result, error) { return nil, errNotLinux() }

// PruneCache frees nothing, because no step has run on this system.
func PruneCache(context.Context, string, time.Time) (freed int64, err error) { return 0, nil }

// RemoveCache deletes a cache directory.
func RemoveCache(_ context.Context, dir string) error { return os.RemoveAll(dir) }

// SandboxMain does nothing on systems that cannot build.
func SandboxMain() {}
