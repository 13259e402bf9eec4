//go:build !linux

package main

import (
	"context"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func sandboxMain() {}

func (a *app) buildFormfile(context.Context, *store.Store, buildInput, cid.Cid) (cid.Cid, error) {
	return cid.Undef, errNotLinux()
}

func (a *app) buildBase(context.Context, *store.Store, baseOptions) (cid.Cid, error) {
	return cid.Undef, errNotLinux()
}

func (a *app) pruneSteps(context.Context, time.Time) error { return nil } // nothing is built on this platform

func loadExcluder(string) (func(path string, isDir bool) bool, error) {
	return func(string, bool) bool { return false }, nil
}

func checkContext(buildInput) (formfile.ErrorList, error) { return nil, nil } // the build checks it

func errNotLinux() error {
	return usererr.Errorf(api.ExitFailed, "packs can be built only on Linux, because the build runs in a Linux sandbox").
		Hint("build on a Linux machine; then ship the CID from here, or copy the pack with form pack export and form pack import")
}

func (a *app) runCommit(context.Context, string, commitOptions) error { return errNotLinux() }

func (a *app) buildDockerfile(context.Context, *store.Store, dockerBuild) (*image.Image, error) {
	return nil, errNotLinux()
}

func (a *app) runInterface(context.Context, agentLaunch, joinOptions, func(joinAnswer) error) error {
	return usererr.Errorf(api.ExitFailed, "form net join works only on Linux").
		Hint("use the WireGuard app instead: form net config --device laptop")
}

func restoreResolver(context.Context, string) error { return nil }
