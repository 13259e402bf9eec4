package noderecord

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// The test finds the fields by reflection, so it fails for a new field that the codec lacks.
func TestEveryNodeFieldSurvivesEncoding(t *testing.T) {
	var want Node
	fillNonZero(t, reflect.ValueOf(&want).Elem())
	want.Operator, want.Named, want.Full = stmt.Key{}, nil, false // derived from other statements
	want.run = RunInfo{Run: 1, Over: 2, OverE: 3, Since: 4, Twin: want.Twin}
	body, err := Encode(Clone(want), Version{}, want.run)
	if err != nil {
		t.Fatal(err)
	}
	got, _, err := Decode(&stmt.Statement{Author: want.Key, Epoch: want.Epoch, Seq: want.Seq, Body: body})
	if err != nil || !reflect.DeepEqual(*got, want) {
		t.Errorf("add the field to nodeBody, Encode and Decode (%v):\n got %+v\nwant %+v", err, got, want)
	}
}

// fillNonZero sets v and all its exported parts to non-zero values.
func fillNonZero(t *testing.T, v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Type() == reflect.TypeFor[netip.Addr]():
		v.Set(reflect.ValueOf(netip.MustParseAddr("10.0.0.1")))
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fillNonZero(t, v.Field(i))
		}
	case v.Kind() == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillNonZero(t, key)
		fillNonZero(t, value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fallthrough
	case v.Kind() == reflect.Array:
		fillNonZero(t, v.Index(0))
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt() || v.CanUint():
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	default:
		t.Fatalf("fillNonZero cannot fill a %s", v.Type())
	}
}
