//go:build !linux

package packer

import (
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func (p *Packer) buildBase(context.Context, BaseRequest, string) (cid.Cid, error) {
	return cid.Undef, usererr.Errorf(api.ExitFailed, "a base can be built only on Linux").
		Hint("to take the one of this release: {form base import default --from-release}")
}
