// Package app serves the console's pages about an app's replicas, usage, logs, terminal and jobs.
package app

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/console/route"
)

// Request names an app as form does: by its name, its ID, or the name of a service that shares a VM.
type Request struct {
	App string `json:"app"`
}

func (r Request) find(ctx context.Context, c *client.Client) (api.Instance, error) {
	h, err := client.ParseWholeRef(r.App)
	if err != nil {
		return api.Instance{}, err
	}
	return c.FindWhole(ctx, h)
}

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route {
	return []route.Route{
		route.Read("app.find", func(ctx context.Context, c *client.Client, r Request) (api.Instance, error) { return r.find(ctx, c) }),
	}
}
