package main

import (
	"slices"
	"testing"
)

func TestVolumesThatAnotherPackLacks(t *testing.T) {
	for _, c := range []struct{ some, others, want []string }{
		{[]string{"/data", "/srv"}, []string{"/srv"}, []string{"/data"}},
		{[]string{"/data"}, []string{"/data", "/srv"}, nil},
		{[]string{"/data"}, nil, []string{"/data"}},
		{nil, []string{"/data"}, nil},
	} {
		if got := missingFrom(c.some, c.others); !slices.Equal(got, c.want) {
			t.Errorf("%v without %v: %v", c.some, c.others, got)
		}
	}
}
