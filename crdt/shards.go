package crdt

import (
	"hash/maphash"
	"slices"
)

// shardFanout is the number of groups, and of parts in a group.
const shardFanout = 32

// shards is a copy-on-write map, so that a View costs little more than the changes since the last
// one. A change copies one part and its group. With 10,000 entries, a part has about ten.
type shards[K comparable, V any] struct {
	groups [shardFanout]*shardGroup[K, V]
	// owned has a bit for each part that no View refers to. A group is owned if any of its parts
	// is.
	owned [shardFanout]uint32
	last  *shards[K, V] // the last snapshot, until the next change
}

type shardGroup[K comparable, V any] [shardFanout][]shardEntry[K, V]

type shardEntry[K comparable, V any] struct {
	hash  uint64
	key   K
	value V
}

// shardSeed only spreads keys; no result depends on which shard holds a key.
var shardSeed = maphash.MakeSeed()

func shardOf(hash uint64) (group, part uint64) {
	return hash % shardFanout, hash / shardFanout % shardFanout
}

// locate returns the hash of k, its part, and its index in the part or -1.
func (s *shards[K, V]) locate(k K) (hash uint64, part []shardEntry[K, V], at int) {
	hash = maphash.Comparable(shardSeed, k)
	if g, p := shardOf(hash); s.groups[g] != nil {
		part = s.groups[g][p]
	}
	for i := range part {
		if part[i].hash == hash && part[i].key == k {
			return hash, part, i
		}
	}
	return hash, part, -1
}

func (s *shards[K, V]) get(k K) (v V, ok bool) {
	if _, part, at := s.locate(k); at >= 0 {
		return part[at].value, true
	}
	return v, false
}

// writablePart returns the part for a hash, after copying it if it is shared.
func (s *shards[K, V]) writablePart(hash uint64) *[]shardEntry[K, V] {
	g, p := shardOf(hash)
	if s.owned[g] == 0 {
		var group shardGroup[K, V]
		if s.groups[g] != nil {
			group = *s.groups[g]
		}
		s.groups[g], s.last = &group, nil
	}
	part := &s.groups[g][p]
	if s.owned[g]&(1<<p) == 0 {
		*part = slices.Clone(*part)
		s.owned[g] |= 1 << p
	}
	return part
}

func (s *shards[K, V]) set(k K, v V) {
	hash, _, at := s.locate(k)
	part := s.writablePart(hash)
	if at >= 0 {
		(*part)[at].value = v
	} else {
		*part = append(*part, shardEntry[K, V]{hash, k, v})
	}
}

func (s *shards[K, V]) delete(k K) {
	if hash, _, at := s.locate(k); at >= 0 {
		part := s.writablePart(hash)
		*part = slices.Delete(*part, at, at+1)
	}
}

// snapshot returns an immutable copy that shares all parts. It is the same copy until s changes.
func (s *shards[K, V]) snapshot() *shards[K, V] {
	if s.last == nil {
		s.last, s.owned = &shards[K, V]{groups: s.groups}, [shardFanout]uint32{}
	}
	return s.last
}

// fork returns an independent copy that shares all parts until they change.
func (s *shards[K, V]) fork() shards[K, V] {
	return shards[K, V]{groups: s.groups, last: s.snapshot()}
}

// all yields the entries in any order.
func (s *shards[K, V]) all() func(func(K, V) bool) {
	return func(yield func(K, V) bool) {
		for _, group := range &s.groups {
			if group == nil {
				continue
			}
			for _, part := range group {
				for _, e := range part {
					if !yield(e.key, e.value) {
						return
					}
				}
			}
		}
	}
}
