//go:build !linux

package main

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

func (a *app) runInterface(context.Context, agentLaunch, joinOptions, func(joinAnswer) error) error {
	return usererr.Errorf(api.ExitFailed, "form net join works only on Linux").
		Hint("use the WireGuard app instead: form net config --device laptop")
}

func restoreResolver(context.Context, string) error { return nil }
