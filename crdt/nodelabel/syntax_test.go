package nodelabel

import (
	"strings"
	"testing"
)

func TestParseLabels(t *testing.T) {
	got, err := Parse([]string{"disk=ssd", "rack=", "a/b.c-d_e=x=y"})
	if err != nil || got["disk"] != "ssd" || got["a/b.c-d_e"] != "x=y" || len(got) != 3 {
		t.Errorf("%v, %v", got, err)
	}
	for _, bad := range [][]string{{"x"}, {"=v"}, {"A=1"}, {"a=1", "a=2"}, {"formd.x=1"}, {"a=" + strings.Repeat("x", 64)}, make([]string, 33)} {
		if _, err := Parse(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func TestParsePorts(t *testing.T) {
	for text, want := range map[string][2]int{"": {0, 0}, "7000-7999": {7000, 7999}, "53": {53, 53}, "1-10000": {1, 10000}} {
		if low, high, err := ParsePorts(text); err != nil || [2]int{low, high} != want {
			t.Errorf("%q: %d-%d, %v", text, low, high, err)
		}
	}
	for _, bad := range []string{"x", "0-5", "7-6", "1-65536", "1-", "-1", "1-10001", "1-2-3"} {
		if low, high, err := ParsePorts(bad); err == nil {
			t.Errorf("%q is %d-%d", bad, low, high)
		}
	}
}
