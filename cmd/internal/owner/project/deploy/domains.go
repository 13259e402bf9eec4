package deploy

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

// listFileDomains returns compose.Deployed.Domains. deleted is compose.Deployed.Deleted.
func (d *Plan) listFileDomains(deleted map[string]*rootnode.Root) (addresses []string) {
	specs := lists.Map(d.present, func(i projectInstance) appspec.Spec { return i.Spec })
	for _, r := range d.deleted { // only the newest of a name counts
		if deleted[r.Spec.Name] != nil && !slices.ContainsFunc(specs, func(s appspec.Spec) bool { return s.Name == r.Spec.Name }) {
			specs = append(specs, r.Spec)
		}
	}
	for _, s := range specs {
		for _, r := range release.Of(s).Domains {
			addresses = append(addresses, r.Address())
		}
	}
	return addresses
}
