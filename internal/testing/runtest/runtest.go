// Package runtest finds settings that get lost between a Formfile, its pack and its guest.
package runtest

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

// Exceptions maps each field that may get lost ("Field" or "Field.Field") to the reason. An
// exception also covers nested fields.
type Exceptions map[string]string

// CheckCarried fails for each field of T, including nested ones, that does not affect the result of
// convert. The samples together must set every field.
func CheckCarried[T any](t *testing.T, exceptions Exceptions, convert func(T) any, samples ...T) {
	t.Helper()
	arrives := func(name string) (set, carried bool) {
		for _, s := range samples {
			less := withoutField(reflect.ValueOf(s), strings.Split(name, ".")).Interface().(T)
			if reflect.DeepEqual(s, less) {
				continue
			}
			set = true
			if !reflect.DeepEqual(convert(s), convert(less)) {
				return true, true
			}
		}
		return set, false
	}
	checkFields[T](t, exceptions, func(name string) string {
		switch set, carried := arrives(name); {
		case !set:
			return "is not set in any sample: use it in one of the samples of this test"
		case !carried:
			return "gets lost here: pass it on, or add an exception with the reason"
		}
		return ""
	})
}

// CheckComplete fails for each field of T, including nested ones, that no value sets.
func CheckComplete[T any](t *testing.T, exceptions Exceptions, values ...T) {
	t.Helper()
	checkFields[T](t, exceptions, func(name string) string {
		for _, v := range values {
			if !reflect.DeepEqual(v, withoutField(reflect.ValueOf(v), strings.Split(name, ".")).Interface()) {
				return ""
			}
		}
		return "is set by no sample of this test: extend a sample, pass the field on, or add an exception"
	})
}

// FillScalars sets each empty string, number and flag of a struct, so that a sample covers new
// fields by itself.
func FillScalars(structPointer any) {
	for _, f := range reflect.ValueOf(structPointer).Elem().Fields() {
		switch {
		case !f.IsZero():
		case f.Kind() == reflect.String:
			f.SetString("x")
		case f.Kind() == reflect.Bool:
			f.SetBool(true)
		case f.CanInt(), f.CanUint():
			f.Set(reflect.ValueOf(1).Convert(f.Type()))
		}
	}
}

// checkFields reports each field for which fault returns a text, and each unneeded exception.
func checkFields[T any](t *testing.T, exceptions Exceptions, fault func(name string) string) {
	t.Helper()
	whole := reflect.TypeFor[T]()
	all := listFields(whole, "")
	for _, name := range all {
		top := name
		for exceptions[top] == "" && strings.Contains(top, ".") {
			top = top[:strings.LastIndexByte(top, '.')]
		}
		reason := exceptions[top]
		if reason != "" && top != name {
			continue
		}
		switch wrong := fault(name); {
		case wrong != "" && reason == "":
			t.Errorf("%v.%s %s", whole, name, wrong)
		case wrong == "" && reason != "":
			t.Errorf("%v.%s arrives, so remove its exception (%s)", whole, name, reason)
		}
	}
	for name := range exceptions {
		if !slices.Contains(all, name) {
			t.Errorf("%v has no field %s, so remove its exception", whole, name)
		}
	}
}

// listFields returns the exported fields of a struct and its nested structs. It flattens embedding,
// and does not enter a struct within itself. outer has the enclosing structs.
func listFields(t reflect.Type, prefix string, outer ...reflect.Type) (all []string) {
	if slices.Contains(outer, t) {
		return nil
	}
	for i := range t.NumField() {
		f := t.Field(i)
		if !f.IsExported() {
			continue
		}
		name := prefix
		if !f.Anonymous {
			name = strings.TrimPrefix(prefix+"."+f.Name, ".")
			all = append(all, name)
		}
		inner := f.Type
		for inner.Kind() == reflect.Slice || inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		if inner.Kind() == reflect.Struct {
			all = append(all, listFields(inner, name, append(outer, t)...)...)
		}
	}
	return all
}

// withoutField returns a copy of v with the field set to zero, also in each element of a slice.
func withoutField(v reflect.Value, field []string) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	switch {
	case v.IsZero():
	case len(field) == 0:
		out.SetZero()
	case v.Kind() == reflect.Pointer:
		out.Set(reflect.New(v.Type().Elem()))
		out.Elem().Set(withoutField(v.Elem(), field))
	case v.Kind() == reflect.Slice:
		out.Set(reflect.MakeSlice(v.Type(), v.Len(), v.Len()))
		for i := range v.Len() {
			out.Index(i).Set(withoutField(v.Index(i), field))
		}
	default:
		f := out.FieldByName(field[0])
		f.Set(withoutField(f, field[1:]))
	}
	return out
}
