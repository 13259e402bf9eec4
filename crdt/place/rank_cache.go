package place

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Field is a cache for ranking many specs repeatedly over one set of nodes. It gives the same
// results as [Order] with far less work. It keeps each spec's nodes sorted by score. That order
// does not depend on which nodes are alive, draining or full, and a new or changed node costs one
// more score.
//
// A Field is not safe for concurrent use. The zero value has no candidates.
type Field struct {
	// A candidate's ID is its index in these slices. A candidate that changes gets a new ID.
	all     []Candidate
	weights []uint64
	domains []int32 // equal for equal domains
	at      []int32 // index among the current candidates; -1: gone
	byAt    []int32 // IDs of the current candidates
	gone    int

	named   map[Domain]int32
	present int // number of domains among the current candidates
	lists   map[fieldKey]*cachedRanking
	size    int // of lists, see perList
	best    int // keepBest; tests use less
}

// cachedRanking has the eligible IDs below upTo, sorted by score. It has only the best ones until a
// caller needs more.
type cachedRanking struct {
	ids   []int32
	upTo  int32
	whole bool
}

// fieldKey has every field of a spec that affects eligibility or scores.
type fieldKey struct {
	id, region, gpu, labels, operators string
	critical                           bool
	owner                              stmt.Key
	vouches                            stmt.ID
	need                               crdt.Resources
}

func keyOf(spec appspec.Spec) fieldKey {
	k := fieldKey{id: spec.ID, region: spec.Region, gpu: spec.GPU, critical: len(spec.Critical) > 0, need: Room(spec), owner: spec.Owner}
	for _, list := range spec.Vouches {
		for i, b := range list.Sum {
			k.vouches[i] ^= b
		}
	}
	if len(spec.Labels) > 0 {
		var b strings.Builder
		for _, l := range sortedKeys(spec.Labels) {
			b.WriteString(l + "\x00" + spec.Labels[l] + "\x00")
		}
		k.labels = b.String()
	}
	for _, o := range spec.Operators {
		k.operators += string(o[:])
	}
	return k
}

// keepBest is how many eligible nodes are sorted at first. Most decisions need fewer.
const keepBest = 32

// Limits of the cache. Beyond them it is cleared.
const (
	maxListed = 16 << 20 // total size of lists, in IDs
	perList   = 64       // overhead of one list, in IDs
	keepGone  = 64       // departed candidates, or as many as are present if that is more
)

// Set replaces the candidates. It ignores Alive and Draining; the able argument of Order covers
// them.
func (f *Field) Set(cands []Candidate) {
	if f.named == nil || f.gone > max(keepGone, len(f.byAt)) {
		*f = Field{named: map[Domain]int32{}, lists: map[fieldKey]*cachedRanking{}, best: f.best}
		if f.best == 0 {
			f.best = keepBest
		}
	}
	ids := make(map[stmt.Key]int32, len(f.byAt))
	for _, id := range f.byAt {
		ids[f.all[id].Key] = id
		f.at[id] = -1
	}
	before := len(f.byAt)
	f.byAt = make([]int32, len(cands))
	kept := 0
	for i := range cands {
		id, known := ids[cands[i].Key]
		if known && ranksAlike(&f.all[id], &cands[i]) {
			kept++
		} else {
			id = f.addCandidate(cands[i])
		}
		f.byAt[i], f.at[id] = id, int32(i)
	}
	f.gone += before - kept
	f.present = 0
	there := make([]uint64, f.domainSetLen())
	for _, id := range f.byAt {
		if !f.markDomain(there, id) {
			f.present++
		}
	}
}

// domainSetLen returns the length of a bit set of domains.
func (f *Field) domainSetLen() int { return (len(f.named) + 63) / 64 }

func (f *Field) addCandidate(c Candidate) int32 {
	c.Alive, c.Draining = true, false
	d := DomainOf(c)
	if _, ok := f.named[d]; !ok {
		f.named[d] = int32(len(f.named))
	}
	f.all = append(f.all, c)
	f.weights = append(f.weights, c.Weight())
	f.domains = append(f.domains, f.named[d])
	f.at = append(f.at, -1)
	return int32(len(f.all) - 1)
}

// ranksAlike compares every field of a candidate that affects its rank.
func ranksAlike(a, b *Candidate) bool {
	return a.Key == b.Key && a.Operator == b.Operator && a.Total == b.Total && a.Region == b.Region && a.GPU == b.GPU && a.Unvouched == b.Unvouched &&
		maps.Equal(a.Labels, b.Labels)
}

// scoredID is a candidate's score for one spec.
type scoredID struct {
	score, weight uint64
	id            int32
}

func (f *Field) scoreFor(spec *appspec.Spec, id int32) scoredID {
	return scoredID{scoreOf(spec.ID, f.all[id].Key), f.weightFor(spec, id), id}
}

func (f *Field) weightFor(spec *appspec.Spec, id int32) uint64 {
	if len(spec.Vouches)+len(spec.Operators) == 0 && f.all[id].Operator.IsZero() {
		return f.weights[id]
	}
	return Believed(spec, f.all[id]).Weight()
}

// compareScores is like the function of that name.
func (f *Field) compareScores(a, b scoredID) int {
	if c := cmp.Compare(a.score*b.weight, b.score*a.weight); c != 0 {
		return c
	}
	return f.all[a.id].Key.Compare(f.all[b.id].Key)
}

// rankingFor returns the up-to-date ranking for spec. It may include departed candidates.
func (f *Field) rankingFor(spec *appspec.Spec) *cachedRanking {
	key := keyOf(*spec)
	l := f.lists[key]
	if l == nil {
		l = f.rankBest(spec)
		if f.size += len(l.ids) + perList; f.size > maxListed {
			clear(f.lists)
			f.size = len(l.ids) + perList
		}
		f.lists[key] = l
	}
	for ; int(l.upTo) < len(f.all); l.upTo++ {
		if f.at[l.upTo] < 0 || !f.isEligible(spec, l.upTo) {
			continue
		}
		d := f.scoreFor(spec, l.upTo)
		i, _ := slices.BinarySearchFunc(l.ids, d, func(id int32, d scoredID) int { return f.compareScores(f.scoreFor(spec, id), d) })
		if i == len(l.ids) && !l.whole {
			continue // it belongs to the unsorted rest
		}
		l.ids = slices.Insert(l.ids, i, l.upTo)
		f.size++
	}
	return l
}

func (f *Field) isEligible(spec *appspec.Spec, id int32) bool {
	if len(spec.Labels) > len(f.all[id].Labels) {
		return false // without sorting the labels to name the first that is missing
	}
	ok, _ := Eligible(*spec, f.all[id])
	return ok
}

// rankBest scores all eligible candidates, and sorts only the best.
func (f *Field) rankBest(spec *appspec.Spec) *cachedRanking {
	best := make([]scoredID, 0, f.best+1)
	whole := true
	for _, id := range f.byAt {
		if !f.isEligible(spec, id) {
			continue
		}
		x, weight := uniformHash(spec.ID, f.all[id].Key), f.weightFor(spec, id)
		if len(best) == f.best {
			whole = false
			if last := best[f.best-1]; negLog2LowerBound(x)*last.weight > last.score*weight {
				continue
			}
		}
		d := scoredID{negLog2(x), weight, id}
		i, _ := slices.BinarySearchFunc(best, d, f.compareScores)
		best = slices.Insert(best, i, d)
		best = best[:min(len(best), f.best)]
	}
	return &cachedRanking{ids: idsOf(best, nil), upTo: int32(len(f.all)), whole: whole}
}

// rankRest sorts the candidates that rankBest left out.
func (f *Field) rankRest(spec *appspec.Spec, l *cachedRanking) {
	var rest []scoredID
	last := f.scoreFor(spec, l.ids[len(l.ids)-1])
	for _, id := range f.byAt {
		if !f.isEligible(spec, id) {
			continue
		}
		if d := f.scoreFor(spec, id); f.compareScores(d, last) > 0 {
			rest = append(rest, d)
		}
	}
	slices.SortFunc(rest, f.compareScores)
	l.ids, l.whole = idsOf(rest, l.ids), true
	f.size += len(rest)
}

func idsOf(draws []scoredID, ids []int32) []int32 {
	ids = slices.Grow(ids, len(draws))
	for _, d := range draws {
		ids = append(ids, d.id)
	}
	return ids
}

// iterateByScore returns an iterator over the eligible candidates that able accepts, best score
// first.
func (f *Field) iterateByScore(spec *appspec.Spec, able func(i int) bool) (next func() (id int32, ok bool)) {
	l, i := f.rankingFor(spec), 0
	return func() (int32, bool) {
		for {
			if i == len(l.ids) && !l.whole {
				f.rankRest(spec, l)
			}
			if i == len(l.ids) {
				return 0, false
			}
			id := l.ids[i]
			i++
			if f.at[id] >= 0 && able(int(f.at[id])) {
				return id, true
			}
		}
	}
}

// Order is like the function [Order], for the candidates that able accepts. It yields their
// indexes, and computes only as many as the caller consumes. It calls able once for each candidate
// that it examines, in score order.
func (f *Field) Order(spec appspec.Spec, able func(i int) bool) iter.Seq[int] {
	return func(yield func(int) bool) {
		if len(spec.Operators) > 0 && len(spec.Vouches) > 0 { // its nodes are few, and have other domains
			at := map[stmt.Key]int{}
			for _, k := range spreadOverDomains(f.listByScore(&spec, able, at), nil) {
				if !yield(at[k]) {
					return
				}
			}
			return
		}
		next, more := f.iterateByScore(&spec, able), f.present > 0
		var waiting []int32 // their domains have already contributed in this round
		given := make([]uint64, f.domainSetLen())
		for more || len(waiting) > 0 {
			clear(given)
			left := f.present // domains that can still contribute in this round
			var later []int32
			for left > 0 {
				var id int32
				if len(waiting) > 0 {
					id, waiting = waiting[0], waiting[1:]
				} else if id, more = next(); !more {
					break
				}
				if f.markDomain(given, id) {
					later = append(later, id)
					continue
				}
				left--
				if !yield(int(f.at[id])) {
					return
				}
			}
			waiting = append(later, waiting...)
		}
	}
}

// Rank is like the function [Rank], for the candidates that able accepts.
func (f *Field) Rank(spec appspec.Spec, slot int, able func(i int) bool, held map[stmt.Key]int) []stmt.Key {
	return rankScored(f.listByScore(&spec, able, nil), max(spec.Replicas, slot+1), slot, held)
}

// listByScore returns all results of iterateByScore. It notes their indexes in at, unless that is nil.
func (f *Field) listByScore(spec *appspec.Spec, able func(i int) bool, at map[stmt.Key]int) (list []scoredNode) {
	next := f.iterateByScore(spec, able)
	for id, ok := next(); ok; id, ok = next() {
		list = append(list, scoredNode{key: f.all[id].Key, domain: DomainOf(Believed(spec, f.all[id]))})
		if at != nil {
			at[f.all[id].Key] = int(f.at[id])
		}
	}
	return list
}

// markDomain adds a candidate's domain to given, and reports whether it was there already.
func (f *Field) markDomain(given []uint64, id int32) bool {
	word, bit := &given[f.domains[id]/64], uint64(1)<<(f.domains[id]%64)
	had := *word&bit != 0
	*word |= bit
	return had
}
