package appspec

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"

	"github.com/formthefog/formation/crdt/stmt"
)

// key says how one field of a Spec is signed. If its name ends with a slash, each entry of the field is a key of its own.
type key struct {
	name string
	// read sets the field or its entry, and reports whether the value is valid.
	read func(s *Spec, entry string, raw []byte) bool
	// diff adds the ops that turn old into now. It is nil if no change of a spec sets the key.
	diff func(d *differ, old, now *Spec)
	// detach gives s its own copy of a list or a map. It may be nil.
	detach func(s *Spec)
	// isOwners means that a delegate may not change it.
	isOwners bool
}

func (k key) ofOwner() key {
	k.isOwners = true
	return k
}

func (k key) signedBy(diff func(d *differ, old, now *Spec)) key {
	k.diff = diff
	return k
}

// value is the key of a number, a text or a struct. The zero value removes it.
func value[T comparable](name string, field func(*Spec) *T, read func([]byte) (T, error), isValid func(T) bool) key {
	return key{
		name: name,
		read: func(s *Spec, _ string, raw []byte) bool { return setIfValid(field(s), raw, read, isValid) },
		diff: func(d *differ, old, now *Spec) {
			var zero T
			if v := *field(now); v != *field(old) {
				d.setOrRemove(name, v, v == zero, isValid(v))
			}
		},
	}
}

// flag is a key that is true, or absent.
func flag(name string, field func(*Spec) *bool) key {
	return value(name, field, func(raw []byte) (bool, error) { return string(raw) == cborTrue, nil }, func(isSet bool) bool { return isSet })
}

// list is the key of a list, which is one value. An empty list removes it.
func list[T comparable](name string, field func(*Spec) *[]T, read func([]byte) ([]T, error), isValid func([]T) bool) key {
	return key{
		name: name,
		read: func(s *Spec, _ string, raw []byte) bool { return setIfValid(field(s), raw, read, isValid) },
		diff: func(d *differ, old, now *Spec) {
			if v := *field(now); !slices.Equal(v, *field(old)) {
				d.setOrRemove(name, v, len(v) == 0, isValid(v))
			}
		},
		detach: func(s *Spec) { *field(s) = slices.Clone(*field(s)) },
	}
}

// entries are the keys of a map. Each entry is one, even if its value is empty.
func entries[K cmp.Ordered, V any](
	prefix string, field func(*Spec) *map[K]V, readKey func(string) (K, bool), read func([]byte) (V, error), isValid func(K, V) bool,
) key {
	return key{
		name: prefix,
		read: func(s *Spec, entry string, raw []byte) bool {
			k, isKey := readKey(entry)
			v, err := read(raw)
			if !isKey || err != nil || !isValid(k, v) {
				return false
			}
			m := field(s)
			if *m == nil {
				*m = map[K]V{}
			}
			(*m)[k] = v
			return true
		},
		diff: func(d *differ, old, now *Spec) {
			before, after := *field(old), *field(now)
			for _, k := range slices.Sorted(maps.Keys(after)) {
				if was, had := before[k]; !had || !reflect.DeepEqual(was, after[k]) {
					d.setOrRemove(prefix+fmt.Sprint(k), after[k], false, isValid(k, after[k]))
				}
			}
			for k := range before { // any order: sorted at the end
				if _, has := after[k]; !has {
					d.addOp(prefix+fmt.Sprint(k), nil)
				}
			}
		},
		detach: func(s *Spec) { *field(s) = maps.Clone(*field(s)) },
	}
}

// bySlot are the keys of an order that each slot can have once.
func bySlot[V any](prefix string, field func(*Spec) *map[int]V, isValid func(V) bool) key {
	return entries(prefix, field, readSlot, readStruct[V], func(slot int, order V) bool { return isValidSlot(slot) && isValid(order) })
}

func readName(entry string) (string, bool) { return entry, true }

func readSlot(entry string) (int, bool) {
	slot, err := strconv.Atoi(entry)
	return slot, err == nil && entry == strconv.Itoa(slot)
}

// skipValue accepts a key that only the merge needs.
func skipValue(*Spec, string, []byte) bool { return true }

// setIfValid decodes raw into p and reports true, unless decoding fails or good rejects the value.
func setIfValid[T any](p *T, raw []byte, read func([]byte) (T, error), good func(T) bool) bool {
	v, err := read(raw)
	if err != nil || !good(v) {
		return false
	}
	*p = v
	return true
}

func readInt(raw []byte) (int, error) {
	n, err := stmt.Uint(raw)
	return int(min(n, math.MaxInt)), err
}

func readTexts(raw []byte) (list []string, err error) {
	err = stmt.Elements(raw, func(v []byte) error {
		s, err := stmt.Text(v)
		list = append(list, s)
		return err
	})
	return list, err
}

func readStruct[T any](raw []byte) (v T, err error) {
	err = stmt.Unmarshal(raw, &v)
	return v, err
}

// ReadKeys decodes a list of public keys.
func ReadKeys(raw []byte) (list []stmt.Key, err error) {
	err = stmt.Elements(raw, func(v []byte) error {
		list = append(list, stmt.Key{})
		return list[len(list)-1].UnmarshalCBOR(v)
	})
	return list, err
}
