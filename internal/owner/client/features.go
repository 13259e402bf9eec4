package client

import (
	"context"
	"errors"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

// ErrOutdated means that a node lacks a feature.
var ErrOutdated = codes.Unsupported.Wrap(errors.New("the node runs an older version of formd"))

// APIWith is APIOf for a request that needs a feature, such as plan.FeatureDisks. It asks the node,
// and returns ErrOutdated if the node lacks the feature.
func (c *Client) APIWith(ctx context.Context, node stmt.Key, feature string) (*api.Client, error) {
	n, err := c.APIOf(ctx, node)
	if err != nil {
		return nil, err
	}
	has, err := n.Supports(ctx, feature)
	if err == nil && !has {
		err = ErrOutdated
	}
	return n, err
}

// Code returns the code of an error of this package, or "" for nil.
func Code(err error) codes.Code {
	if code := codes.Of(err); code != codes.Other {
		return code
	}
	return api.CodeOfExit(ExitCode(err))
}
