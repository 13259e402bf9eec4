package crdt

import (
	"hash/maphash"
	"slices"
)

// shardFanout is the number of groups, and of parts in a group.
const shardFanout = 32

// shards is a map that is copied on write piece by piece, so that a View of
// many entries costs little more than what changed since the last one. A change
// copies one part and its group; at 10,000 entries a part has about ten.
type shards[K comparable, V any] struct {
	groups [shardFanout]*shardGroup[K, V]
	// owned has a bit for each part that this value, and no View, refers to. A
	// group is owned if any of its parts is.
	owned [shardFanout]uint32
	last  *shards[K, V] // what freeze returned, while that is this value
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

// find returns the hash of k, its part, and its index there or -1.
func (s *shards[K, V]) find(k K) (hash uint64, part []shardEntry[K, V], at int) {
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
	if _, part, at := s.find(k); at >= 0 {
		return part[at].value, true
	}
	return v, false
}

// own returns the part of a hash, to be changed in place.
func (s *shards[K, V]) own(hash uint64) *[]shardEntry[K, V] {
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
	hash, _, at := s.find(k)
	if part := s.own(hash); at >= 0 {
		(*part)[at].value = v
	} else {
		*part = append(*part, shardEntry[K, V]{hash, k, v})
	}
}

func (s *shards[K, V]) delete(k K) {
	if hash, _, at := s.find(k); at >= 0 {
		part := s.own(hash)
		*part = slices.Delete(*part, at, at+1)
	}
}

// freeze returns a copy for a View, the same one while nothing changes; afterwards
// both share all parts.
func (s *shards[K, V]) freeze() *shards[K, V] {
	if s.last == nil {
		s.last, s.owned = &shards[K, V]{groups: s.groups}, [shardFanout]uint32{}
	}
	return s.last
}

// fork returns an equal value; afterwards both share all parts.
func (s *shards[K, V]) fork() shards[K, V] {
	return shards[K, V]{groups: s.groups, last: s.freeze()}
}

// all ranges in no particular order.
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
