// Package plan keeps the released names of the planner for programs that import this path.
//
// Deprecated: Use package [github.com/formthefog/formation/crdt/place/plan].
package plan

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

type (
	Boot        = plan.Boot
	Brief       = plan.Index
	Budget      = plan.Budget
	Electorate  = plan.VoterHealth
	Explanation = plan.Explanation
	Extension   = plan.Extension
	FencedVM    = plan.FencedVM
	Input       = plan.Input
	Judged      = plan.Judged
	Lease       = plan.Lease
	LeaseStatus = plan.LeaseStatus
	Output      = plan.Output
	Overrun     = plan.Overrun
	PackState   = plan.PackState
	PackStatus  = plan.PackStatus
	Question    = plan.LeaseRequest
	Ranks       = plan.Ranks
	Repair      = plan.Repair
	Slot        = plan.Slot
	SlotWhy     = plan.SlotWhy
	Stamp       = plan.InputDigest
	Tenant      = plan.LeaseManager
	TenantStep  = plan.LeaseStep
	Timers      = plan.Timers
	VM          = plan.VM
	VMPhase     = plan.VMPhase
	VMStatus    = plan.VMStatus
	World       = plan.World
)

const (
	Absent               = plan.Absent
	AcceptLabel          = plan.AcceptLabel
	CPUOvercommit        = plan.CPUOvercommit
	Complete             = plan.Complete
	DefaultHysteresis    = plan.DefaultHysteresis
	DefaultTakeoverDelay = plan.DefaultTakeoverDelay
	Failed               = plan.Failed
	Failure              = plan.Failure
	Fetching             = plan.Fetching
	MaxAcceptKeys        = plan.MaxAcceptKeys
	MoveBudget           = plan.MoveBudget
	Pending              = plan.Pending
	RepairBytes          = plan.RepairBytes
	Success              = plan.Success
	TakeoverBudget       = plan.TakeoverBudget
	VMFailed             = plan.VMFailed
	VMLaunching          = plan.VMLaunching
	VMRunning            = plan.VMRunning
	VMStopped            = plan.VMStopped
	VMStopping           = plan.VMStopping
	VMUnhealthy          = plan.VMUnhealthy
)

func AcceptLabelOf(anybody bool, owners []stmt.Key) string {
	return plan.AcceptLabelOf(anybody, owners)
}

func Ballot(v *crdt.View, self stmt.Key, from stmt.Key, q plan.LeaseRequest) (r lease.Request, known uint64, refusal string) {
	return plan.CheckLeaseRequest(v, self, from, q)
}

func Explain(in plan.Input, s *crdt.Spec) plan.Explanation { return plan.Explain(in, s) }

func Incarnation(s *crdt.Spec, pack string) string { return plan.Incarnation(s, pack) }

func Interest(w plan.World, self stmt.Key) []stmt.Key { return plan.Interest(w, self) }

func Isolated(w plan.World, self stmt.Key, vms map[string]plan.VMStatus) []plan.VM {
	return plan.Isolated(w, self, vms)
}

func NewTenant(t lease.Times, self stmt.Key) *plan.LeaseManager { return plan.NewLeaseManager(t, self) }

func Plan(in plan.Input) plan.Output { return plan.Plan(in) }

func Register(v *crdt.View, self stmt.Key, now time.Duration, voter *lease.Voter) (changed bool) {
	return plan.UpdateVoter(v, self, now, voter)
}

func Remember(w plan.World, self stmt.Key, vms map[string]plan.VMStatus) plan.Timers {
	return plan.Remember(w, self, vms)
}

func RestartToken(s *crdt.Spec) uint64 { return plan.RestartToken(s) }

func Status(w plan.World, s *crdt.Spec) (word string, reason string) { return plan.Status(w, s) }

func VMID(instance string, slot int) string { return plan.VMID(instance, slot) }

func WorldOf(v *crdt.View, self stmt.Key, dead map[stmt.Key]time.Duration) plan.World {
	return plan.WorldOf(v, self, dead)
}
