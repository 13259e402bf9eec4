package appinfo

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// FindServing judges an instance's replicas. fallback is the pack of its spec's fallback, which the API does not show.
func FindServing(i api.Instance, fallback string) appspec.Serving {
	return appspec.FindServing(i.Pack, fallback, lists.Map(i.Replicas, func(r api.Replica) appspec.ReplicaRelease {
		return appspec.ReplicaRelease{Pack: r.Pack, IsReady: r.Ready, IsOnTrial: r.OnTrial, Undone: r.Undone, IsDead: r.Live == "dead"}
	}))
}

// WhyUndone returns why the nodes have undone an instance's release, or "" if they have not.
func WhyUndone(i api.Instance) string { return FindServing(i, "").Undone }

// IsUndoneForConflict reports whether the nodes have undone an instance's release because a new guest found a conflict.
func IsUndoneForConflict(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.UndoneCode == codes.Conflict })
}

// IsUndoneEverywhere reports whether an instance's release is undone, and no replica still runs its pack.
func IsUndoneEverywhere(i api.Instance) bool { return FindServing(i, "").IsUndoneEverywhere }

// IsOnTrial reports whether a replica runs the instance's release, and its node has yet to decide
// whether to undo it.
func IsOnTrial(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.OnTrial && r.Generation >= i.Generation && r.Live != "dead" })
}

// ServesPrevious reports whether an instance's release is undone, and the previous one is ready in every live replica.
func ServesPrevious(i api.Instance) bool {
	return i.Code == codes.Undone && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && !r.Ready })
}

// ServingPack is the instance's pack, or the previous one if its release is undone.
func ServingPack(i api.Instance) string { return FindServing(i, "").Pack }
