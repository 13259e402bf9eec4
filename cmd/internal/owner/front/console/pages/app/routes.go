// Package app serves the console's pages about an app's replicas, usage, logs, terminal and jobs.
package app

import (
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// Request names an app as form does: by its name, its ID, or the name of a service that shares a VM.
type Request = route.AppRequest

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
		route.Read("app.status", route.OnApp(services.readStatus)),
		route.Read("app.failure-log", route.OnApp(readFailureLog)),
		route.Read("app.explain", route.OnApp(explain)),
		route.Read("app.events", readEvents),
		route.Read("app.usage", readUsage),
		route.Read("app.load", readLoad),

		route.Action("app.restart", route.OnApp(startWith(lifecycle.Restart))),
		route.Action("app.start", route.OnApp(startWith(lifecycle.Start))),
		route.Action("app.stop", route.OnApp(stop)),
		route.Action("app.extend", route.OnApp(extend)),
		route.Read("app.plan-scale", planned.OnApp(planScale)),
		route.Read("app.plan-delete", planned.OnApp(planDelete)),
		route.Read("app.plan-move", planned.OnApp(planMove)),
		route.Action("app.scale", route.OnApp(scale)),
		route.Action("app.delete", route.OnApp(deleteApp)),
		route.Action("app.move", route.OnApp(moveReplica)),
		route.Read("app.takeover-plan", route.OnApp(planTakeover)),
		route.Action("app.takeover", route.OnApp(takeOver)),

		route.Read("app.domains", route.OnApp(checkDomains)),
		route.Action("app.domain-add", route.OnApp(addDomain)),
		route.Read("app.plan-domain-remove", planned.OnApp(planDomainRemoval)),
		route.Action("app.domain-remove", route.OnApp(removeDomain)),

		route.Stream("app.logs", followLogs),
		route.Read("app.earlier-releases", route.OnApp(listEarlierReleases)),
		route.Terminal("app.terminal", runTerminal),

		route.Read("app.jobs", route.OnApp(listJobs)),
		route.Read("app.job-output", route.OnApp(readJobOutput)),
		route.Action("app.job-run", route.OnApp(runJob)),
		route.Action("app.job-add", route.OnApp(addJob)),
		route.Read("app.plan-job-remove", planned.OnApp(planJobRemoval)),
		route.Action("app.job-remove", route.OnApp(removeJob)),
		route.Action("app.jobs-pause", route.OnApp(pauseJobs)),
	}
}
