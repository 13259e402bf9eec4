//go:build !linux

package client

import (
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/packer"
)

// Commit fails on this platform, because a layer is written in a Linux sandbox.
func (c *Client) Commit(context.Context, CommitRequest) (cid.Cid, error) {
	return cid.Undef, packer.NotLinuxError()
}

// PlanCommit fails on this platform.
func (c *Client) PlanCommit(context.Context, CommitRequest) (Changes, error) {
	return Changes{}, packer.NotLinuxError()
}
