package reach

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// findServing judges the claims on an instance that has a fallback.
func findServing(s Claims, spec *appspec.Spec) appspec.Serving {
	var replicas []appspec.ReplicaRelease
	for _, c := range countingClaims(s, *spec) {
		replicas = append(replicas, appspec.ReplicaRelease{Pack: c.Pack, IsReady: c.Ready, IsOnTrial: c.IsOnTrial(spec), Undone: c.WhyUndone(spec)})
	}
	return appspec.FindServing(spec.Pack, spec.Fallback.Pack, replicas)
}

// withServedPorts returns spec with the ports that its replicas have. These are the previous release's while that is
// ready and the new one is not, and after the new one is undone.
func withServedPorts(s Claims, spec appspec.Spec) appspec.Spec {
	return withPreviousPorts(s, spec, func(serving appspec.Serving) bool { return serving.IsReady || serving.Undone != "" })
}

// WithExpectedPorts returns spec with the ports to announce in URLs. These are the latest release's, also during its
// trial, and the previous release's once the latest is undone.
func WithExpectedPorts(s Claims, spec appspec.Spec) appspec.Spec {
	return withPreviousPorts(s, spec, func(serving appspec.Serving) bool { return serving.Undone != "" })
}

// withPreviousPorts returns spec with its fallback's ports, if no replica serves the latest release and the function
// applies returns true. If the latest release has no public port, the fallback's stay closed.
func withPreviousPorts(s Claims, spec appspec.Spec, applies func(appspec.Serving) bool) appspec.Spec {
	if slices.Equal(spec.Expose, spec.Fallback.Expose) || !spec.HasFallback() || len(IngressPorts(&spec)) == 0 {
		return spec
	}
	if serving := findServing(s, &spec); serving.IsOnlyFallback() && applies(serving) {
		spec.Expose = spec.Fallback.Expose
	}
	return spec
}

// IsChanging reports whether a replica of a running instance is starting, or is about to restart
// for a change. A client may then wait for it.
func IsChanging(s Claims, spec appspec.Spec) bool {
	return spec.Phase != appspec.PhaseStopped && slices.ContainsFunc(countingClaims(s, spec), func(c *crdt.Claim) bool {
		return c.Phase == crdt.ClaimLaunching || c.SpecGeneration < spec.Generation || c.IsOnTrial(&spec)
	})
}

// StartedAt returns when the VM at a place started, in Unix seconds; 0: unknown.
func StartedAt(s Claims, spec appspec.Spec, at Place) int64 {
	for _, c := range s.Claims(spec.ID) {
		if c.Slot == at.Slot && c.Node == at.Node && c.Owner == spec.Owner {
			return c.StartedAt
		}
	}
	return 0
}

// withNextVMs adds to an owner's parties the VMs that start beside a replica, unless their key is
// in use.
func withNextVMs(s State, owner stmt.Key, all []Party) []Party {
	for _, spec := range s.InstancesOf(owner) {
		if !slices.ContainsFunc(s.Claims(spec.ID), func(c crdt.Claim) bool { return c.Release.NextKey != "" }) {
			continue
		}
		for _, c := range countingClaims(s, spec) {
			if key, ok := parseKey(c.Release.NextKey); ok && !slices.ContainsFunc(all, func(p Party) bool { return p.Key == key }) {
				all = append(all, Party{Key: key, Owner: owner, Name: spec.Name, Instance: spec.ID, Slot: c.Slot, Node: c.Node, IsNext: true})
			}
		}
	}
	return all
}
