// Package app serves the console's pages about an app's replicas, usage, logs, terminal and jobs.
package app

import (
	"context"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/console/route"
	"github.com/formthefog/formation/internal/owner/lifecycle"
	"github.com/formthefog/formation/internal/protocol/api"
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

// request is a Request, or embeds one.
type request interface {
	find(context.Context, *client.Client) (api.Instance, error)
}

// onApp makes the function of a route from one that needs the app's instance.
func onApp[In request, Out any](f func(context.Context, *client.Client, api.Instance, In) (Out, error)) func(context.Context, *client.Client, In) (Out, error) {
	return func(ctx context.Context, c *client.Client, r In) (none Out, _ error) {
		i, err := r.find(ctx, c)
		if err != nil {
			return none, err
		}
		return f(ctx, c, i, r)
	}
}

// replicaOf returns the reference to one replica, or to any for a nil slot.
func replicaOf(i api.Instance, slot *uint16) client.Ref {
	h := client.Ref{Text: i.Name, Name: i.Name, Slot: -1, Service: i.Service}
	if slot != nil {
		h.Slot = int(*slot)
	}
	return h
}

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route {
	services := &serviceStates{known: map[string]serviceState{}}
	return []route.Route{
		route.Read("app.status", onApp(services.readStatus)),
		route.Read("app.failure-log", onApp(readFailureLog)),
		route.Read("app.explain", onApp(explain)),
		route.Read("app.events", readEvents),
		route.Read("app.usage", readUsage),
		route.Read("app.load", readLoad),

		route.Action("app.restart", onApp(startWith(lifecycle.Restart))),
		route.Action("app.start", onApp(startWith(lifecycle.Start))),
		route.Action("app.stop", onApp(stop)),
		route.Action("app.scale", onApp(scale)),
		route.Action("app.delete", onApp(deleteApp)),
		route.Action("app.move", onApp(moveReplica)),
		route.Read("app.takeover-plan", onApp(planTakeover)),
		route.Action("app.takeover", onApp(takeOver)),

		route.Read("app.domains", onApp(checkDomains)),
		route.Action("app.domain-add", onApp(addDomain)),
		route.Action("app.domain-remove", onApp(removeDomain)),

		route.Stream("app.logs", followLogs),
		route.Read("app.earlier-releases", onApp(listEarlierReleases)),
		route.Terminal("app.terminal", runTerminal),

		route.Read("app.jobs", onApp(listJobs)),
		route.Read("app.job-output", onApp(readJobOutput)),
		route.Action("app.job-run", onApp(runJob)),
		route.Action("app.job-add", onApp(addJob)),
		route.Action("app.job-remove", onApp(removeJob)),
		route.Action("app.jobs-pause", onApp(pauseJobs)),
	}
}
