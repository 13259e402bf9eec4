package route

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// AppRequest names an app as form does: by its name, its ID, or the name of a service that shares a VM.
// The input of each route about an app embeds it.
type AppRequest struct {
	App string `json:"app"`
}

// Find returns the app.
func (r AppRequest) Find(ctx context.Context, c *client.Client) (api.Instance, error) {
	return c.FindNamed(ctx, r.App)
}

// AppFinder is an input that embeds AppRequest.
type AppFinder interface {
	Find(context.Context, *client.Client) (api.Instance, error)
}

// OnApp gives a verb the app that its input names.
func OnApp[In AppFinder, Out any](
	f func(context.Context, *client.Client, api.Instance, In) (Out, error),
) func(context.Context, *client.Client, In) (Out, error) {
	return func(ctx context.Context, c *client.Client, in In) (none Out, _ error) {
		i, err := in.Find(ctx, c)
		if err != nil {
			return none, err
		}
		return f(ctx, c, i, in)
	}
}
