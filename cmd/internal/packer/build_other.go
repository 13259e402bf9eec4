//go:build !linux

package packer

import (
	"context"
	"os"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store/formfile"
)

// SandboxMain does nothing on this platform.
func SandboxMain() {}

func (p *Packer) buildFormfile(context.Context, buildInput, cid.Cid) (cid.Cid, error) {
	return cid.Undef, NotLinuxError()
}

func (p *Packer) rebuildDraft(context.Context, buildInput, *RebuildResult) (Draft, []string, error) {
	return Draft{}, nil, NotLinuxError()
}

func removeCache(_ context.Context, dir string) error { return os.RemoveAll(dir) }

func (p *Packer) buildBase(context.Context, BaseRequest) (cid.Cid, error) {
	return cid.Undef, NotLinuxError()
}

func (p *Packer) pruneSteps(context.Context, time.Time) error { return nil } // nothing is built on this platform

// LoadExcluder returns a function that omits no file.
func LoadExcluder(string) (func(path string, isDir bool) bool, error) {
	return func(string, bool) bool { return false }, nil
}

func checkContext(buildInput) (formfile.ErrorList, error) { return nil, nil } // the build checks it

// BuildDockerfile fails on this platform.
func (p *Packer) BuildDockerfile(context.Context, DockerBuild) (*image.Image, error) {
	return nil, NotLinuxError()
}

// NotLinuxError returns the error of everything that needs the build sandbox.
func NotLinuxError() error {
	return usererr.Errorf(api.ExitFailed, "packs can be built only on Linux, because the build runs in a Linux sandbox").
		Hint("build on a Linux machine; then ship the CID from here, or copy the pack with form pack export and form pack import")
}

// IsStepFailure reports false on this platform, where no build starts.
func IsStepFailure(error) bool { return false }
