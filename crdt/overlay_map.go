package crdt

import (
	"iter"
	"maps"

	"github.com/formthefog/formation/crdt/stmt"
)

// overlayMap is a map that forks of a State share. The shared entries are in base, which is
// immutable; each fork keeps its changes on top. A State that was never forked uses only own.
type overlayMap[K comparable, V any] struct {
	own  map[K]V
	base map[K]V        // nil: nothing is shared
	gone map[K]struct{} // keys deleted from base; none of them is in own
	over int            // number of keys in both own and base
}

func newOverlayMap[K comparable, V any]() overlayMap[K, V] { return overlayMap[K, V]{own: map[K]V{}} }

// get returns the zero value for a missing key.
func (l *overlayMap[K, V]) get(k K) V {
	v, _ := l.lookup(k)
	return v
}

func (l *overlayMap[K, V]) lookup(k K) (V, bool) {
	v, ok := l.own[k]
	if ok || l.base == nil {
		return v, ok
	}
	if _, gone := l.gone[k]; gone {
		return v, false
	}
	v, ok = l.base[k]
	return v, ok
}

func (l *overlayMap[K, V]) set(k K, v V) {
	if l.base != nil {
		if _, have := l.own[k]; !have {
			if _, below := l.base[k]; below {
				l.over++
			}
		}
		delete(l.gone, k)
	}
	l.own[k] = v
}

func (l *overlayMap[K, V]) delete(k K) {
	_, own := l.own[k]
	delete(l.own, k)
	if l.base == nil {
		return
	}
	if _, below := l.base[k]; below {
		l.gone[k] = struct{}{}
		if own {
			l.over--
		}
	}
}

func (l *overlayMap[K, V]) len() int { return len(l.own) + len(l.base) - len(l.gone) - l.over }

// all yields the entries in any order. The loop may delete entries, but must change nothing else.
func (l *overlayMap[K, V]) all() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for k, v := range l.own { // any order: as documented
			if !yield(k, v) {
				return
			}
		}
		for k, v := range l.base { // any order: as documented
			if _, own := l.own[k]; own {
				continue
			}
			if _, gone := l.gone[k]; !gone && !yield(k, v) {
				return
			}
		}
	}
}

// maxOverlay is how many changes a fork copies before it builds a new base instead.
const maxOverlay = 512

// fork returns an independent copy.
func (l *overlayMap[K, V]) fork() overlayMap[K, V] {
	if l.base == nil || len(l.own)+len(l.gone) > max(maxOverlay, len(l.base)/16) {
		base := l.own
		if l.base != nil {
			base = maps.Collect(l.all())
		}
		*l = overlayMap[K, V]{own: map[K]V{}, base: base, gone: map[K]struct{}{}}
	}
	return overlayMap[K, V]{own: maps.Clone(l.own), base: l.base, gone: maps.Clone(l.gone), over: l.over}
}

// idSet is the set of the IDs of all stored statements.
type idSet struct {
	overlayMap[stmt.ID, struct{}]
	sum stmt.ID // XOR of all IDs
}

func (h *idSet) has(id stmt.ID) bool {
	_, ok := h.lookup(id)
	return ok
}

func (h *idSet) add(id stmt.ID) {
	if !h.has(id) {
		h.set(id, struct{}{})
		h.xorSum(id)
	}
}

func (h *idSet) drop(id stmt.ID) {
	if h.has(id) {
		h.delete(id)
		h.xorSum(id)
	}
}

func (h *idSet) xorSum(id stmt.ID) {
	for i := range h.sum {
		h.sum[i] ^= id[i]
	}
}

func (h *idSet) fork() idSet { return idSet{overlayMap: h.overlayMap.fork(), sum: h.sum} }
