package deploy

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/internal/fence"
)

// closeInternal keeps a new service that has only internal networks from the internet. A stored service may have
// such networks and no fence, and may depend on the way out. It keeps it, also in another VM, and gets a warning.
func (d *Plan) closeInternal(s *service, r *compose.Release) {
	internal, all := s.CountInternal()
	if internal == 0 || r.Run.Fence.Egress != fence.Any || s.old.Fence.Egress != fence.Any {
		return
	}
	why := ""
	switch {
	case internal < all:
		why = "it shares its VM with a service that has other networks"
	case r.Run.Confidential != "":
		why = "a confidential instance has no fence"
	case s.old.ID != "" || slices.ContainsFunc(s.origins, func(o origin) bool { return o.from.Fence.Egress == fence.Any }):
		why = fmt.Sprintf("it did so before; to end that: form update %s --egress none", s.Instance)
	case len(s.origins) == 0: // otherwise it inherits their fence
		s.want.LeastFence = fence.Fence{Egress: fence.None, FromFile: true}
	}
	if why != "" {
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "networks", "a service with only internal networks reaches the internet, because "+why))
	}
}
