package appinfo

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// MayHaveData reports whether the app may have written data to a replica's own disk.
func MayHaveData(r api.Replica) bool {
	return HasWrittenData(r) || r.Written == "" && r.StartedAt != nil
}

// DisplacedReplicas returns one replica for each slot that does not serve since its node's death. That replica is still
// on the dead node, or starts on the next one.
func DisplacedReplicas(i api.Instance) []api.Replica {
	if IsStopped(i) {
		return nil
	}
	return slices.CompactFunc(lists.Filter(i.Replicas, func(r api.Replica) bool {
		isStarting := !r.Replaces.IsZero() && !r.Ready && i.Status == api.StatusPending
		return r.Slot < CountWantedSlots(i) && (r.Live == "dead" || isStarting)
	}), func(a, b api.Replica) bool { return a.Slot == b.Slot })
}

// IsDown reports whether a node's death has left an instance without a replica that serves.
func IsDown(i api.Instance) bool {
	ready, _ := Readiness(i)
	return ready == 0 && len(DisplacedReplicas(i)) > 0
}

// WaitsForDeadHost reports whether a replica stays down until its node returns, or its owner takes over or restores.
func WaitsForDeadHost(i api.Instance) bool {
	switch i.Code {
	case codes.NodeSilent, codes.NeedsTakeover:
		return true
	case codes.NoNode, codes.NoMemory:
		return HasDeadHost(i)
	}
	return false
}
