package simulated

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/formthefog/formation/fogvm/confidential/attest"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestStoredProcessorIsTheSameChip(t *testing.T) {
	made := must(New(Options{}))
	want := attest.Expected{Measurement: [48]byte{1}, HostData: [32]byte{2}, ReportData: [64]byte{3}}
	e := must(must(Parse(must(made.Marshal()))).Attest(want))
	facts, err := attest.VerifySNP(e, attest.Conditions{Simulated: true, Firmware: attest.DefaultFirmware()}, want)
	if err != nil || !facts.Simulated || !reflect.DeepEqual(facts, made.Facts()) {
		t.Errorf("got %+v, %v; want %+v", facts, err, made.Facts())
	}
}

func TestChipsShareTheirRootAndItsMark(t *testing.T) {
	for _, unmarked := range []bool{false, true} {
		first := must(New(Options{Unmarked: unmarked}))
		second := must(first.NewChip(Options{Unmarked: !unmarked}))
		if !bytes.Equal(first.Root(), second.Root()) || bytes.Equal(first.Facts().Chip, second.Facts().Chip) {
			t.Error("the second chip must have the same root and another ID")
		}
		if attest.IsSimulated(must(second.Attest(attest.Expected{}))) == unmarked {
			t.Errorf("unmarked root: %v, but its chip differs", unmarked)
		}
	}
}

func TestDamagedFilesAreRefused(t *testing.T) {
	blocks := func() [][]byte {
		return bytes.SplitAfter(must(must(New(Options{})).Marshal()), []byte("-----\n-----BEGIN"))
	}
	a, b := blocks(), blocks()
	for name, parts := range map[string][][]byte{
		"empty":          nil,
		"cut short":      a[:5],
		"trailing text":  slices.Concat(a, [][]byte{[]byte("more")}),
		"another key":    slices.Concat(a[:1], b[1:2], a[2:]),
		"another issuer": slices.Concat(a[:2], b[2:]),
	} {
		if _, err := Parse(bytes.Join(parts, nil)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestImpossibleProcessorsAreRefused(t *testing.T) {
	for _, o := range []Options{{Family: "Naples"}, {Levels: &attest.Levels{SNP: 128}}} {
		if _, err := New(o); err == nil {
			t.Errorf("%+v: accepted", o)
		}
	}
}
