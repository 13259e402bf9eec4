package appinfo

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
)

// WhyUndone returns why the nodes have undone an instance's release, or "" if they have not.
func WhyUndone(i api.Instance) (why string) {
	for _, r := range i.Replicas {
		why = cmp.Or(why, r.Undone)
	}
	return why
}

// IsUndoneForConflict reports whether the nodes have undone an instance's release because a new guest found a conflict.
func IsUndoneForConflict(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.UndoneCode == codes.Conflict })
}

// IsUndoneEverywhere reports whether an instance's release is undone, and no replica still runs its pack.
// Each replica undoes a release by itself.
func IsUndoneEverywhere(i api.Instance) bool {
	return WhyUndone(i) != "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Undone == "" && r.Pack == i.Pack })
}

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
func ServingPack(i api.Instance) string {
	if at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Undone != "" && r.Pack != "" }); at >= 0 {
		return i.Replicas[at].Pack
	}
	return i.Pack
}
