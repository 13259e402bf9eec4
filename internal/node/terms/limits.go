package terms

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/config"
)

// Labels returns the labels that publish the operator's limits, refusals and contact.
func (a *Terms) Labels() map[string]string {
	perOwner, _ := config.ParseShare(a.cfg.Settings.MaxPerOwner) // Validate has checked it
	v := a.cfg.View()
	return plan.Terms{
		Reserve:  crdt.Resources{CPUs: a.cfg.Settings.ReserveCPUs, Memory: uint64(a.cfg.Settings.ReserveMemory), Disk: uint64(a.cfg.Settings.ReserveDisk)},
		PerOwner: perOwner, Operators: a.Operators(), Contact: a.cfg.Settings.Contact,
		Refusals: a.Refusals.ToPublish(func(r plan.Refusal) bool {
			return slices.ContainsFunc(v.InstancesOf(r.Owner), func(s crdt.Spec) bool { return r.Covers(&s) })
		}),
	}.Labels()
}

// DiskShare returns the bytes of disk that the operator allows an owner, or 0 for no limit.
func (a *Terms) DiskShare(owner stmt.Key) uint64 {
	perOwner, _ := config.ParseShare(a.cfg.Settings.MaxPerOwner) // Validate has checked it
	if slices.Contains(a.Operators(), owner) {
		return 0
	}
	return perOwner.Disk
}

// IsLimited reports whether owner is a public member who does not operate this node.
func (a *Terms) IsLimited(owner stmt.Key) bool {
	return a.isPublicMember(owner) && !slices.Contains(a.Operators(), owner)
}
