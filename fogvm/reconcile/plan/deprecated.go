package plan

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/stmt"
)

// Deprecated: Use [LeaseManager].
type Tenant = LeaseManager

// Deprecated: Use [NewLeaseManager].
func NewTenant(t lease.Times, self stmt.Key) *LeaseManager { return NewLeaseManager(t, self) }

// Deprecated: Use [LeaseStep].
type TenantStep = LeaseStep

// Deprecated: Use [LeaseRequest].
type Question = LeaseRequest

// Deprecated: Use [CheckLeaseRequest].
func Ballot(v *crdt.View, self stmt.Key, from stmt.Key, q LeaseRequest) (r lease.Request, known uint64, refusal string) {
	return CheckLeaseRequest(v, self, from, q)
}

// Deprecated: Use [UpdateVoter].
func Register(v *crdt.View, self stmt.Key, now time.Duration, voter *lease.Voter) (changed bool) {
	return UpdateVoter(v, self, now, voter)
}

// Deprecated: Use [Index].
type Brief = Index

// Deprecated: Use [InputDigest].
type Stamp = InputDigest

// Deprecated: Use [VoterHealth].
type Electorate = VoterHealth

// Deprecated: Use [World.WithIndex].
func (w World) Briefed(before World) World { return w.WithIndex(before) }

// Deprecated: Use [Input.Digest].
func (in *Input) Stamp() (s InputDigest, known bool) { return in.Digest() }
