// Package place ranks the nodes for an instance, by weighted rendezvous hashing. It only ranks. The
// decisions to claim, take over or move a replica are in crdt/place/plan.
//
// The package is pure and uses no floating point, so every node computes the same ranking from the
// same input, in any order.
//
// Guarantees:
//
//   - The nodes for R replicas are the first R of one order per instance ([Order]). When a node
//     leaves, joins or changes weight, only the replicas that it loses or wins are affected.
//   - A node's chance to come first is proportional to its weight. Weight depends on total
//     capacity, so running replicas do not change the order. Without a vouch, it is at most
//     [UnvouchedWeight].
//   - No node is preferred for two slots of one instance. No failure domain ([DomainOf]) gets a
//     further node while another domain with fewer has one left. A domain's chance to come first is
//     the sum of its nodes' chances, so a small domain gets more than its share of the later
//     replicas.
//
// The order alone does not keep slot numbers stable: no function of the candidates can both keep
// each survivor's slot and fill the gap. [Rank] therefore takes the current holders, and each keeps
// its slot.
package place

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Candidate is the part of a node that ranking depends on.
type Candidate struct {
	Key      stmt.Key
	Operator stmt.Key // zero if unknown
	Total    crdt.Resources
	Labels   map[string]string
	Region   string
	GPU      string // "model:n"
	Draining bool
	Alive    bool
	// Unvouched means that Total is only the node's own word; see Believed.
	Unvouched bool

	vouchedDomain    string
	hasVouchedDomain bool
}

// ArchLabel names a processor architecture, as GOARCH does. A node sets it to its own. A spec requires it
// unless its pack is for DefaultArch, and a stored node record may lack it.
const ArchLabel = "formd.arch"

// DefaultArch is the architecture of a node or a spec without ArchLabel.
const DefaultArch = "amd64"

// ArchOf returns the architecture of a node or a spec with these labels.
func ArchOf(labels map[string]string) string { return cmp.Or(labels[ArchLabel], DefaultArch) }

// UnvouchedWeight is the most weight that a node earns by its own word: that of 4 GiB.
const UnvouchedWeight = 64

// Believed returns c as the owner of spec has reason to believe it. The owner believes a node that it
// names or operates. A vouch limits the node's size; under a named key it also sets region and domain.
func Believed(spec *appspec.Spec, c Candidate) Candidate {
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

// Eligible reports whether c may run spec, and if not, gives a one-line reason. It checks
// constraints and total capacity. Free capacity is the planner's concern, and must not change a
// ranking.
func Eligible(spec appspec.Spec, c Candidate) (ok bool, reason string) {
	c = Believed(&spec, c)
	switch {
	case !c.Alive:
		return false, "not alive"
	case c.Draining:
		return false, "draining"
	case len(spec.Critical) > 0:
		return false, "the spec needs a newer version: " + strings.Join(spec.Critical, ", ")
	case len(spec.Operators) > 0 && !spec.Names(c.Key, c.Operator):
		return false, "not one of the instance's hosts"
	case ArchOf(spec.Labels) != ArchOf(c.Labels):
		return false, fmt.Sprintf("its processor is %.20s, and the pack is for %s", ArchOf(c.Labels), ArchOf(spec.Labels))
	case ProtocolIn(spec.Labels) > ProtocolIn(c.Labels):
		return false, "its formd is older than the release needs"
	case spec.Region != "" && spec.Region != c.Region:
		return false, fmt.Sprintf("region %q, wanted %q", c.Region, spec.Region)
	case spec.GPU != "" && c.GPU == "":
		return false, "offers no GPU"
	case !hasGPU(spec.GPU, c.GPU):
		return false, fmt.Sprintf("GPU %q, wanted %q", c.GPU, spec.GPU)
	}
	for _, k := range sortedKeys(spec.Labels) {
		if have, ok := c.Labels[k]; k != ProtocolLabel && (!ok || have != spec.Labels[k]) {
			return false, fmt.Sprintf("label %s=%s missing", k, spec.Labels[k])
		}
	}
	if ok, what := checkCapacity(Room(spec), c.Total); !ok {
		return false, "too small: " + what
	}
	return true, ""
}

// hasGPU compares "model[:n]" with "model:n"; a missing count is 1.
func hasGPU(want, have string) bool {
	if want == "" {
		return true
	}
	wm, wn := splitGPU(want)
	hm, hn := splitGPU(have)
	return wm == hm && wn <= hn
}

func splitGPU(s string) (model string, n int) {
	model, count, ok := strings.Cut(s, ":")
	if !ok {
		return model, 1
	}
	n, err := strconv.Atoi(count)
	if err != nil || n < 1 {
		return model, 1
	}
	return model, n
}

func sortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// Order returns the keys of the eligible candidates, best first. The first spec.Replicas should run
// the instance. Nodes are sorted by score, except that every failure domain gets one node before
// any gets a second.
func Order(spec appspec.Spec, cands []Candidate) []stmt.Key {
	return spreadOverDomains(scoreCandidates(spec, cands), nil)
}

// scoreCandidates returns the eligible candidates, best score first.
func scoreCandidates(spec appspec.Spec, cands []Candidate) []scoredNode {
	list := make([]scoredNode, 0, len(cands))
	for _, c := range cands {
		if ok, _ := Eligible(spec, c); ok {
			c = Believed(&spec, c)
			list = append(list, scoredNode{c.Key, DomainOf(c), scoreOf(spec.ID, c.Key), c.Weight()})
		}
	}
	slices.SortFunc(list, compareScores)
	return list
}

// Rank returns the eligible candidates in the order in which they should take one slot:
//
//  1. the node preferred for the slot
//  2. the spare nodes, starting with the domains that serve the fewest slots
//  3. the nodes preferred for other slots, as a last resort; two replicas never share a node
//
// held maps each node to the slot of this instance that it claims, and may be nil. A slot prefers
// its holder, if that is eligible. The other slots, lowest first, prefer the best remaining nodes.
func Rank(spec appspec.Spec, slot int, cands []Candidate, held map[stmt.Key]int) []stmt.Key {
	return rankScored(scoreCandidates(spec, cands), max(spec.Replicas, slot+1), slot, held)
}

// rankScored is Rank for nodes that are sorted by score.
func rankScored(list []scoredNode, slots, slot int, held map[stmt.Key]int) []stmt.Key {
	preferred := make([]stmt.Key, slots)
	used := map[Domain]int{}
	// A second claimant of a slot is not a spare: it is surplus, and drains.
	var rest []scoredNode
	var surplus []stmt.Key
	for _, d := range list {
		s, ok := held[d.key]
		switch {
		case !ok:
			rest = append(rest, d)
		case s >= 0 && s < slots && preferred[s].IsZero():
			preferred[s] = d.key
			used[d.domain]++
		default:
			surplus = append(surplus, d.key)
		}
	}
	spare := spreadOverDomains(rest, used)
	for s := range preferred {
		if preferred[s].IsZero() && len(spare) > 0 {
			preferred[s], spare = spare[0], spare[1:]
		}
	}
	out := make([]stmt.Key, 0, len(list))
	if !preferred[slot].IsZero() {
		out = append(out, preferred[slot])
	}
	out = append(append(out, spare...), surplus...)
	for s, k := range preferred {
		if s != slot && !k.IsZero() {
			out = append(out, k)
		}
	}
	return out
}

// Units of Weight.
const (
	weightUnit   = 64 << 20 // bytes of memory
	memoryPerCPU = 2 << 30  // memory beyond this per CPU adds no weight
	maxWeight    = 1 << 16  // 4 TiB
)

// Weight returns a node's share of the replicas: its memory in units of 64 MiB, counting at most 2
// GiB per CPU. The result is between 1 and 65536.
func Weight(total crdt.Resources) uint64 {
	cpus := uint64(min(max(total.CPUs, 1), maxWeight))
	return min(max(min(total.Memory, cpus*memoryPerCPU)/weightUnit, 1), maxWeight)
}

// scoreOf hashes instance and node to a uniform number in (0,1), and returns its -log2 in units of
// 2^-40. Divided by a weight, the score is exponentially distributed with that rate. So each node
// has the lowest quotient with a probability proportional to its weight.
func scoreOf(instance string, node stmt.Key) uint64 { return negLog2(uniformHash(instance, node)) }

// uniformHash returns the uniform number of scoreOf, in units of 2^-64. It is never 0.
func uniformHash(instance string, node stmt.Key) uint64 {
	var buf [96]byte // does not escape; an instance ID has 32 bytes
	b := append(append(append(buf[:0], "formation/place/1\x00"...), instance...), node[:]...)
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:8]) | 1
}

const logFraction = 40 // bits after the point

// negLog2 returns -log2(x/2^64) for x > 0, with 40 fractional bits. It uses only integer squaring,
// so every platform gets the same result.
func negLog2(x uint64) uint64 {
	lead := bits.LeadingZeros64(x)
	m := x << lead // in [2^63, 2^64): a number in [1,2) with 63 bits after the point
	var frac uint64
	for range logFraction {
		hi, lo := bits.Mul64(m, m) // in [1,4) with 62 bits after the point of hi
		frac <<= 1
		if hi>>63 == 1 {
			frac |= 1
			m = hi
		} else {
			m = hi<<1 | lo>>63
		}
	}
	// x/2^64 = m/2^63 * 2^(-1-lead)
	return uint64(lead+1)<<logFraction - frac
}

// The default and the minimum sizes of a replica. The maximum sizes are in package crdt.
const (
	DefaultVCPU   = 1
	DefaultMemory = 512 << 20
	DefaultDisk   = 5 << 30

	MinMemory = 128 << 20
	MinDisk   = 1 << 30
)

// Need returns the resources of one replica of spec. It applies the defaults and the upper limits,
// so no field is zero and sums cannot overflow.
func Need(spec appspec.Spec) crdt.Resources {
	r := crdt.Resources{CPUs: spec.VCPU, Memory: spec.MemoryBytes, Disk: spec.DiskBytes}
	r.CPUs = cmp.Or(r.CPUs, DefaultVCPU)
	r.Memory = cmp.Or(r.Memory, DefaultMemory)
	r.Disk = cmp.Or(r.Disk, DefaultDisk)
	return crdt.Resources{
		CPUs: min(max(r.CPUs, 1), appspec.MaxVCPU), Memory: min(r.Memory, appspec.MaxMemory), Disk: min(r.Disk, appspec.MaxDisk),
	}
}

// Room returns the part of Need that a replica takes from its node's offer. Quotas count all of Need.
func Room(spec appspec.Spec) crdt.Resources {
	r := Need(spec)
	r.Memory -= spec.BorrowedMemory()
	return r
}

// OutOfBounds returns a one-line reason if one of spec's sizes is not allowed, or else "".
func OutOfBounds(spec appspec.Spec) string {
	switch {
	case spec.VCPU < 0 || spec.VCPU > appspec.MaxVCPU:
		return fmt.Sprintf("%d vCPUs, allowed are 1 to %d", spec.VCPU, appspec.MaxVCPU)
	case spec.MemoryBytes != 0 && (spec.MemoryBytes < MinMemory || spec.MemoryBytes > appspec.MaxMemory):
		return fmt.Sprintf("%d MiB of memory, allowed are %d to %d", spec.MemoryBytes>>20, MinMemory>>20, uint64(appspec.MaxMemory>>20))
	case spec.DiskBytes != 0 && (spec.DiskBytes < MinDisk || spec.DiskBytes > appspec.MaxDisk):
		return fmt.Sprintf("%d MiB of disk, allowed are %d GiB to %d GiB", spec.DiskBytes>>20, MinDisk>>30, appspec.MaxDisk>>30)
	}
	return ""
}

func checkCapacity(need, have crdt.Resources) (bool, string) {
	switch {
	case need.CPUs > have.CPUs:
		return false, fmt.Sprintf("%d CPUs, needs %d", have.CPUs, need.CPUs)
	case need.Memory > have.Memory:
		return false, fmt.Sprintf("%d MiB of memory, needs %d", have.Memory>>20, need.Memory>>20)
	case need.Disk > have.Disk:
		return false, fmt.Sprintf("%d MiB of disk, needs %d", have.Disk>>20, need.Disk>>20)
	}
	return true, ""
}

// negLog2LowerBound is a fast estimate of negLog2 by a chord. It is never higher, and at most 0.1
// lower.
func negLog2LowerBound(x uint64) uint64 {
	const slack = (1 << logFraction) / 11 // exceeds log2(m)-(m-1) for m in [1,2)
	lead := bits.LeadingZeros64(x)
	m := x << lead << 1 >> (64 - logFraction) // the fraction of a number in [1,2)
	whole := uint64(lead+1) << logFraction
	return whole - min(whole, m+slack)
}
