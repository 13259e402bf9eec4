package place

import "github.com/formthefog/formation/crdt"

// UnvouchedWeight is the most weight that a node earns by its own word: that of 4 GiB.
const UnvouchedWeight = 64

// Believed returns c as the owner of spec has reason to believe it. The owner believes a node that it
// names or operates. A vouch limits the node's size; under a named key it also sets region and domain.
func Believed(spec *crdt.Spec, c Candidate) Candidate {
	v, vouched := spec.VouchFor(c.Key)
	if vouched || spec.Names(c.Key, c.Operator) || !c.Operator.IsZero() && c.Operator == spec.Owner {
		c.Unvouched = false
	}
	if v.CPUs > 0 {
		c.Total.CPUs = min(c.Total.CPUs, v.CPUs)
	}
	if v.Memory > 0 {
		c.Total.Memory = min(c.Total.Memory, v.Memory)
	}
	if vouched && len(spec.Operators) > 0 {
		c.Region, c.vouchedDomain, c.hasVouchedDomain = v.Region, v.Domain, true
	}
	return c
}

// Weight returns the weight of a candidate that Believed has returned.
func (c Candidate) Weight() uint64 {
	if c.Unvouched {
		return min(Weight(c.Total), UnvouchedWeight)
	}
	return Weight(c.Total)
}
