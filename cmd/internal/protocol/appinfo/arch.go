package appinfo

import (
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/place"
)

// BoundArch returns the architecture that all releases of an instance must have, because they replace each other on
// one node. It is "" while the instance waits for its first node.
func BoundArch(i api.Instance) string {
	if len(i.Replicas)+len(i.Protection) == 0 && i.Desired.Replicas > 0 {
		return ""
	}
	return place.ArchOf(i.Spec.Labels)
}
