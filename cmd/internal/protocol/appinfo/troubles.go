package appinfo

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
)

// Unprotected describes a confidential instance that accepts simulated processors.
const Unprotected = "UNPROTECTED: it accepts simulated processors, so its hosts can read and change it"

// IsStopped reports whether the owner wants an instance stopped.
func IsStopped(i api.Instance) bool { return i.Desired.Phase == string(appspec.PhaseStopped) }

// HasDeadHost reports whether a replica is on a node that does not answer.
func HasDeadHost(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live == "dead" })
}

// LacksCopies reports whether an instance has volumes or other data, and no copies.
func LacksCopies(i api.Instance) bool { return HasData(i) && !i.HasCopies() }

// WantsVisitors reports whether an instance has a public port or a domain.
func WantsVisitors(i api.Instance) bool {
	return len(i.Spec.Domains) > 0 || len(reach.PublicPorts(&appspec.Spec{Expose: i.Spec.Expose})) > 0
}

// LacksIngress reports whether an instance is ready for visitors, and has no URL.
func LacksIngress(i api.Instance) bool {
	ready, _ := Readiness(i)
	return ready > 0 && len(i.Public) == 0 && WantsVisitors(i)
}
